//! Which repository a command is for, with its key: from the options, and from the
//! file that defines repositories.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_block::attributes::parse_time;
use ballast_block::size::parse_size;
use ballast_repository::{LockTime, Secret};
use ballast_secure::at_rest::KeyText;
use ballast_secure::decode_text;
use ballast_worker::select::period;
use serde::{Deserialize, Deserializer};
use url::Url;
use zeroize::Zeroizing;

use crate::cli::PlaceOptions;
use crate::output::Failure;

/// Bytes of a file of settings, credentials or certificates. A bundle of all public CAs fits.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The time in which all backups are checked once, unless the file says otherwise.
const CHECK_DEFAULT: Duration = Duration::from_secs(30 * 86_400);

/// The longest time for which a backup slows down for hosts, unless the file says otherwise.
const GIVE_WAY_DEFAULT: Duration = Duration::from_hours(1);

/// How long a command retries a request, unless told otherwise. It outlasts a server's restart.
const RETRY_DEFAULT: Duration = Duration::from_mins(3);

/// The same for a worker. The job then reports the problem, frees its slot, and is itself retried.
const WORKER_RETRY_DEFAULT: Duration = Duration::from_secs(10);

/// The lowest rate, in bytes a second. At less, one read would take half a minute.
const RATE_MIN: u64 = 64 << 10;

/// The longest lock, in days. Nobody can undo one, so a slip must not cost a lifetime of storage.
const LOCK_DAYS_MAX: u64 = 3_650;

/// A repository, and what it takes to reach and open it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Place {
    pub url: String,
    pub key_file: PathBuf,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub credentials_file: Option<PathBuf>,
    pub profile: Option<String>,
    pub ca_file: Option<PathBuf>,
    /// For how long a failing request to S3 is retried, or "off".
    #[serde(default, deserialize_with = "as_written")]
    retry: Option<String>,
    /// Whether a worker uses the repository, and no command.
    #[serde(skip)]
    pub is_for_worker: bool,
    #[serde(default)]
    pub read_only: bool,
    /// For how long nobody can destroy a new backup.
    #[serde(default, deserialize_with = "as_written")]
    lock: Option<String>,
    /// Only what was put before this time is read, and nothing is written.
    #[serde(default, deserialize_with = "as_written")]
    as_of: Option<String>,
    /// For the worker: the bytes of volumes that all its jobs move in a second.
    #[serde(default, deserialize_with = "as_written")]
    rate: Option<String>,
    /// For the worker: the time in which all backups are checked once, or "off".
    #[serde(default, deserialize_with = "as_written")]
    check: Option<String>,
    /// For the worker: the longest time for which a backup slows down for hosts, or "off".
    #[serde(default, deserialize_with = "as_written")]
    give_way: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Defined {
    #[serde(default)]
    repositories: BTreeMap<String, Place>,
}

/// Takes a number, boolean or time as text too, so that its setting says what to write instead.
fn as_written<'de, D: Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    Ok(Some(match toml::Value::deserialize(from)? {
        toml::Value::String(text) => text,
        toml::Value::Datetime(time) => time.to_string(),
        other => other.to_string(),
    }))
}

/// Parses a setting if it is given. `advice` says what to write in place of a wrong one.
fn setting<T>(
    key: &str,
    text: Option<&str>,
    advice: &str,
    parse: impl Fn(&str) -> Option<T>,
) -> Result<Option<T>, Failure> {
    let parse = |text| parse(text).ok_or_else(|| format!("{key} {text:?}: write {advice}").into());
    text.map(parse).transpose()
}

/// "off" is a time of zero.
fn time_or_off(text: &str) -> Option<Duration> {
    let seconds = parse_time(text).filter(|seconds| (1..=u32::MAX.into()).contains(seconds));
    if text == "off" { Some(Duration::ZERO) } else { seconds.map(Duration::from_secs) }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Location {
    Folder(PathBuf),
    S3 { bucket: String, prefix: String },
}

impl Place {
    /// Options go before the file.
    pub fn of(options: &PlaceOptions) -> Result<Self, Failure> {
        let base = match (&options.url, &options.key_file) {
            (Some(url), Some(_)) => Self { url: url.clone(), ..Self::default() },
            (Some(_), None) => return Err("--url needs --key-file".to_owned().into()),
            (None, _) => Self::defined(&options.config, options.repository.as_deref())?,
        };
        Ok(Self {
            key_file: options.key_file.clone().unwrap_or(base.key_file),
            endpoint: options.endpoint.clone().or(base.endpoint),
            region: options.region.clone().or(base.region),
            credentials_file: options.credentials_file.clone().or(base.credentials_file),
            profile: options.profile.clone().or(base.profile),
            retry: options.retry.clone().or(base.retry),
            ca_file: options.ca_file.clone().or(base.ca_file),
            as_of: options.as_of.clone().or(base.as_of),
            ..base
        })
    }

    /// All repositories of the file by their names, or the one that the options name.
    pub fn all(options: &PlaceOptions) -> Result<BTreeMap<String, Self>, Failure> {
        let paths = [&options.key_file, &options.credentials_file, &options.ca_file];
        let texts = [
            &options.url,
            &options.endpoint,
            &options.region,
            &options.as_of,
            &options.profile,
            &options.retry,
        ];
        if paths.into_iter().any(Option::is_some) || texts.into_iter().any(Option::is_some) {
            let text = "the worker needs named repositories from a file: use --config. To \
                        specify the cluster's nodes, use --cluster";
            return Err(text.to_owned().into());
        }
        let config = &options.config;
        match &options.repository {
            Some(name) => Ok([(name.clone(), Self::defined(config, Some(name))?)].into()),
            None => Self::all_in(config, "define the repositories there, or give --config"),
        }
    }

    fn all_in(file: &Path, remedy: &str) -> Result<BTreeMap<String, Self>, Failure> {
        let refuse = |problem: String| Failure::at(file)(problem);
        let text = read_text(file).map_err(|error| refuse(format!("{error}: {remedy}")))?;
        // The parser's own text quotes the line, which may be a secret in the wrong file.
        let defined = toml::from_str::<Defined>(&text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
            refuse(format!("line {}: {}", before.matches('\n').count() + 1, error.message()))
        });
        let (mut all, folder) = (defined?.repositories, file.with_file_name(""));
        for place in all.values_mut() {
            let paths = [
                Some(&mut place.key_file),
                place.credentials_file.as_mut(),
                place.ca_file.as_mut(),
            ];
            paths.into_iter().flatten().for_each(|path| *path = folder.join(&*path));
            if let Some(path) = place.url.strip_prefix("./") {
                let path = std::path::absolute(folder.join(path)).map_err(Failure::at(file))?;
                place.url = path.to_string_lossy().into_owned();
            }
        }
        match all.is_empty() {
            true => {
                Err(refuse("the file has no section such as [repositories.offsite]".to_owned()))
            }
            false => Ok(all),
        }
    }

    fn defined(file: &Path, name: Option<&str>) -> Result<Self, Failure> {
        let mut all =
            Self::all_in(file, "define the repository there, or give --url and --key-file")?;
        let names = all.keys().cloned().collect::<Vec<_>>().join(", ");
        match (name, all.len()) {
            (Some(name), _) => {
                all.remove(name).ok_or(format!("the file defines {names}, but no {name:?}"))
            }
            (None, 1) => Ok(all.into_values().next().expect("it has one")),
            (None, _) => Err(format!("the file defines {names}: choose one with --repository")),
        }
        .map_err(Failure::at(file))
    }

    pub fn rate(&self) -> Result<Option<u64>, Failure> {
        setting("rate", self.rate.as_deref(), r#"such as "200MiB", at least 64KiB"#, |text| {
            parse_size(text.trim_end_matches("/s")).ok().filter(|rate| *rate >= RATE_MIN)
        })
    }

    pub fn check(&self) -> Result<Option<Duration>, Failure> {
        let advice = r#"such as "30d", or "off""#;
        let time = setting("check", self.check.as_deref(), advice, time_or_off)?;
        let time = time.unwrap_or(CHECK_DEFAULT);
        Ok((!time.is_zero()).then_some(time))
    }

    pub fn give_way(&self) -> Result<Duration, Failure> {
        let advice = r#"such as "1h", or "off""#;
        let time = setting("give_way", self.give_way.as_deref(), advice, time_or_off)?;
        Ok(time.unwrap_or(GIVE_WAY_DEFAULT))
    }

    fn retry_or(&self, default: Duration) -> Result<Duration, Failure> {
        let time =
            setting("retry", self.retry.as_deref(), r#"such as "3m", or "off""#, time_or_off)?;
        Ok(time.unwrap_or(default))
    }

    /// How long a failing request is retried.
    pub fn retry(&self) -> Result<Duration, Failure> {
        self.retry_or(if self.is_for_worker { WORKER_RETRY_DEFAULT } else { RETRY_DEFAULT })
    }

    /// How long the server may fail for one object alone before the object counts as refused.
    pub fn object_retry(&self) -> Result<Duration, Failure> {
        self.retry_or(RETRY_DEFAULT)
    }

    pub fn is_read_only(&self) -> bool {
        self.read_only || self.as_of.is_some()
    }

    pub fn lock(&self) -> Result<Option<LockTime>, Failure> {
        let advice = format!(r#"whole days such as "30d", at most {LOCK_DAYS_MAX}"#);
        setting("lock", self.lock.as_deref(), &advice, |text| {
            let days = parse_time(text).filter(|seconds| seconds % 86_400 == 0)? / 86_400;
            (1..=LOCK_DAYS_MAX).contains(&days).then_some(LockTime { days: days as u32 })
        })
    }

    /// In milliseconds since 1970.
    pub fn as_of(&self) -> Result<Option<i64>, Failure> {
        let advice = "a time in UTC such as 2026-12-01T02:00Z";
        setting("as of", self.as_of.as_deref(), advice, |text| Some(period(text)?.start))
    }

    /// It fits the other settings.
    pub fn location(&self) -> Result<Location, Failure> {
        let problem = match (self.parse_url()?, self.lock()?, self.as_of()?) {
            (Location::Folder(_), Some(_), _) => {
                "a directory cannot be locked, because anyone who can write to it can delete its \
                 files. Remove `lock`, or use a bucket with object lock"
            }
            (Location::Folder(_), _, Some(_)) => {
                "a directory keeps no old versions. Omit as_of and --as-of, and point the URL at \
                 a file system snapshot instead"
            }
            (location, ..) => return Ok(location),
        };
        Err(format!("{}: {problem}", self.url).into())
    }

    fn parse_url(&self) -> Result<Location, Failure> {
        Location::parse(&self.url).ok_or_else(|| {
            let remedy = match self.url.starts_with("http") {
                true => "give s3://BUCKET/PREFIX, and the server as the endpoint",
                false => "give file:///DIRECTORY with an absolute path, or s3://BUCKET/PREFIX",
            };
            format!("invalid repository URL: {remedy}").into()
        })
    }
}

impl Location {
    fn parse(text: &str) -> Option<Self> {
        if text.starts_with('/') {
            return Some(Self::Folder(text.into()));
        }
        if let Some(rest) = text.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            let is_name =
                |character: char| character.is_ascii_alphanumeric() || "-._".contains(character);
            let (bucket, prefix) = (bucket.to_owned(), prefix.trim_matches('/').to_owned());
            let is_bucket = !bucket.is_empty() && bucket.chars().all(is_name);
            return is_bucket.then_some(Self::S3 { bucket, prefix });
        }
        let url = Url::parse(text).ok().filter(|_| text.starts_with("file:///"))?;
        // Such a part is no part of the path, so another folder would be used than was meant.
        (url.query().is_none() && url.fragment().is_none()).then_some(())?;
        url.to_file_path().ok().map(Self::Folder)
    }
}

pub fn read_key(file: &Path) -> Result<Secret, Failure> {
    let bytes =
        read_small(file).map_err(|error| match KeyText::parse(file.as_os_str().as_bytes()) {
            Some(_) => "give the path of the key file, not the key itself".to_owned().into(),
            None if error.kind() == io::ErrorKind::NotFound => Failure::at(file)(format!(
                "{error}: put the repository's key there. `ballast-backup init` creates a key \
                 only for a new repository"
            )),
            None => Failure::at(file)(error),
        })?;
    match KeyText::parse(&bytes).or_else(|| KeyText::parse(decode_text(&bytes).as_bytes())) {
        Some(KeyText::Plain(bytes)) => Ok(Secret(bytes)),
        Some(KeyText::Vault(_)) => Err(Failure::at(file)(
            "the key is encrypted by Vault, but backups must be readable without Vault. Give an \
             unencrypted key",
        )),
        None => Err(Failure::at(file)(
            "the file holds no key (32 bytes, as base64, hex or raw). Use your copy of the key",
        )),
    }
}

fn read_small(path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(path)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > FILE_BYTES_MAX {
        true => Err(io::Error::other(format!("the file has more than {FILE_BYTES_MAX} bytes"))),
        false => Ok(bytes),
    }
}

pub fn read_text(path: &Path) -> io::Result<Zeroizing<String>> {
    Ok(decode_text(&read_small(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_to_give_way_has_a_unit_or_is_off() {
        let seconds = |text: Option<&str>| {
            let place = Place { give_way: text.map(str::to_owned), ..Place::default() };
            place.give_way().map(|time| time.as_secs()).map_err(|error| error.to_string())
        };
        assert_eq!([None, Some("10m"), Some("off")].map(seconds), [3_600, 600, 0].map(Ok));
        assert!(seconds(Some("soon")).unwrap_err().contains(r#"write such as "1h", or "off""#));
    }

    #[test]
    fn a_value_of_another_type_is_right_or_gets_the_advice_of_its_setting() {
        let place = |line: &str| -> Place {
            toml::from_str(&format!("url = '/a'\nkey_file = 'k'\n{line}")).unwrap()
        };
        for (refusal, advice) in [
            (place("give_way = false").give_way().unwrap_err(), r#"such as "1h", or "off""#),
            (place("check = 30").check().unwrap_err(), r#"such as "30d", or "off""#),
            (place("lock = 30").lock().unwrap_err(), r#"whole days such as "30d""#),
            (place("rate = 200000").rate().unwrap_err(), r#"such as "200MiB""#),
            (place("as_of = 1796090400").as_of().unwrap_err(), "a time in UTC"),
        ] {
            assert!(refusal.to_string().contains(advice), "{refusal}");
        }
        for time in ["2026-12-01T02:00:00Z", "2026-12-01T03:00:00+01:00", "'2026-12-01T02:00Z'"] {
            assert_eq!(place(&format!("as_of = {time}")).as_of().unwrap(), Some(1_796_090_400_000));
        }
    }

    #[test]
    fn a_url_names_a_folder_or_a_prefix() {
        for text in ["/mnt/my backups", "file:///mnt/my backups", "file:///mnt/my%20backups/"] {
            assert_eq!(Location::parse(text), Some(Location::Folder("/mnt/my backups".into())));
        }
        for (text, prefix) in [("s3://acme", ""), ("s3://acme/", ""), ("s3://acme/a/b/", "a/b")] {
            let (bucket, prefix) = ("acme".to_owned(), prefix.to_owned());
            assert_eq!(Location::parse(text), Some(Location::S3 { bucket, prefix }));
        }
        let wrong =
            ["", "backups", "file://mnt/a", "file:a", "file:///a#1", "s3:///a", "s3://u:p@b"];
        for text in wrong {
            assert_eq!(Location::parse(text), None, "{text}");
        }
    }
}
