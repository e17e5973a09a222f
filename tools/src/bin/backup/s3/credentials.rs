//! Finds the credentials for S3: in a file, in the environment, or as the role of a pod. Never asks
//! an instance's metadata service, and never shows a secret.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use configparser::ini::Ini;
use object_store::aws::{AmazonS3Builder, AwsCredential};
use object_store::{CredentialProvider, StaticCredentialProvider};

use crate::output::Failure;
use crate::place::{Place, read_text};

const KEY_VARIABLES: [&str; 3] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

/// The pairs of variables by which a pod gets a role: with a web identity (IRSA), and with EKS Pod
/// Identity. The library renews such credentials.
const ROLE_VARIABLES: [[&str; 2]; 2] = [
    ["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    ["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
const ROLE_OPTIONS: [&str; 2] = ["AWS_ROLE_SESSION_NAME", "AWS_ENDPOINT_URL_STS"];

const DEFAULT_PROFILE: &str = "default";

/// A file that has changed more recently may be half written, with a secret cut short.
const SETTLE_TIME: Duration = Duration::from_millis(500);

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Gives the builder the first credentials that are found. Without any, the library would ask the
/// metadata service.
pub fn configure(builder: AmazonS3Builder, place: &Place) -> Result<AmazonS3Builder, Failure> {
    if let Some(path) = &place.credentials_file {
        let file = CredentialsFile::open(path, place.profile.clone())?;
        return Ok(builder.with_credentials(Arc::new(file)));
    }
    if place.profile.is_some() {
        return Err("a profile needs a credentials file".to_owned().into());
    }
    if let Some(keys) = gather(variable) {
        return Ok(builder.with_credentials(Arc::new(StaticCredentialProvider::new(keys))));
    }
    let is_set = |pair: &[&str; 2]| pair.iter().all(|name| variable(name).is_some());
    let Some(role) = ROLE_VARIABLES.into_iter().find(is_set) else {
        let [id, secret, _] = KEY_VARIABLES;
        let text =
            format!("S3 needs credentials: give a credentials file, or set {id} and {secret}");
        return Err(text.into());
    };
    let given =
        role.into_iter().chain(ROLE_OPTIONS).filter_map(|name| Some((name, variable(name)?)));
    Ok(given.fold(builder, |builder, (name, value)| {
        builder.with_config(name.to_lowercase().parse().expect("the library knows the name"), value)
    }))
}

fn gather(value: impl Fn(&str) -> Option<String>) -> Option<AwsCredential> {
    // The library panics at what can't stand in a header.
    let is_usable =
        |text: &String| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    let [id, secret, token] = KEY_VARIABLES.map(|name| Some(value(name)?.trim().to_owned()));
    Some(AwsCredential {
        key_id: id.filter(is_usable)?,
        secret_key: secret.filter(|secret| !secret.is_empty())?,
        token: token.filter(is_usable),
    })
}

/// Read again for every request, because a session token may end during a long job.
#[derive(Debug)]
struct CredentialsFile {
    path: PathBuf,
    profile: Option<String>,
    last: Mutex<Arc<AwsCredential>>,
}

impl CredentialsFile {
    fn open(path: &Path, profile: Option<String>) -> Result<Self, Failure> {
        let last = Mutex::new(Arc::new(read(path, profile.as_deref())?));
        Ok(Self { path: path.to_owned(), profile, last })
    }
}

#[tonic::async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut last = self.last.lock().expect("nobody panics with it");
        let is_settled = |time: SystemTime| !time.elapsed().is_ok_and(|age| age < SETTLE_TIME);
        // A pipe can be read only once.
        if self
            .path
            .metadata()
            .is_ok_and(|file| file.is_file() && file.modified().is_ok_and(is_settled))
            && let Ok(newer) = read(&self.path, self.profile.as_deref())
        {
            *last = Arc::new(newer);
        }
        Ok(last.clone())
    }
}

fn read(path: &Path, profile: Option<&str>) -> Result<AwsCredential, Failure> {
    let text = read_text(path).map_err(Failure::at(path))?;
    parse(&text, profile, variable("AWS_PROFILE").as_deref()).map_err(Failure::at(path))
}

/// A profile's assignments: the line's number, the name in upper case, and the value.
type Profile = Vec<(usize, String, String)>;

/// Reads the file of Amazon's tools, or one of variables for a shell. `of_environment` may be meant
/// for other tools, so it only chooses among several profiles.
fn parse(
    text: &str,
    configured: Option<&str>,
    of_environment: Option<&str>,
) -> Result<AwsCredential, String> {
    let profiles = profiles(text)?;
    let only = profiles.keys().next().filter(|_| profiles.len() == 1).map(String::as_str);
    let name = configured.or(only).or(of_environment).unwrap_or(DEFAULT_PROFILE);
    let [id, secret, _] = KEY_VARIABLES.map(str::to_lowercase);
    let needs = format!("needs the lines `{id} = …` and `{secret} = …`");
    let Some(profile) = profiles.get(name) else {
        return Err(match profiles.is_empty() {
            true => format!("the file {needs}"),
            false => format!(
                "the file has no profile [{name}]. Choose one of {:?} with `profile`, --profile \
                 or AWS_PROFILE",
                Vec::from_iter(profiles.keys())
            ),
        });
    };
    let lines = |wanted: &str| Vec::from_iter(profile.iter().filter(|(_, key, _)| key == wanted));
    for key in KEY_VARIABLES {
        if let [_, (line, ..), ..] = lines(key)[..] {
            return Err(format!("line {line}: the profile [{name}] has a second {key}"));
        }
    }
    gather(|key| Some(lines(key).first()?.2.clone()))
        .ok_or_else(|| format!("the profile [{name}] {needs}"))
}

/// The library reads one line at a time. Given the whole file, it would let a repeated key replace
/// the first, and would not say where a line lacks a value.
fn profiles(text: &str) -> Result<BTreeMap<String, Profile>, String> {
    let mut ini = Ini::new_cs();
    ini.set_default_section("\n");
    // A secret may contain `#` and `;`.
    ini.set_inline_comment_symbols(Some(&[]));
    let (mut profiles, mut current) = (BTreeMap::<_, Profile>::new(), DEFAULT_PROFILE.to_owned());
    // Joined files have a byte order mark each.
    for (number, line) in (1..).zip(text.replace('\u{feff}', "").lines()) {
        let unclear = || format!("line {number} is neither `[PROFILE]` nor `NAME = VALUE`");
        for (section, entries) in ini.read(line.to_owned()).map_err(|_| unclear())? {
            if entries.is_empty() {
                profiles.entry(section.clone()).or_default();
                current = section;
            }
            for (name, value) in entries {
                let (name, value) = assignment(&name, value.as_deref()).ok_or_else(unclear)?;
                profiles.entry(current.clone()).or_default().push((number, name, value));
            }
        }
    }
    Ok(profiles)
}

/// The name in upper case, and the value without quotes and comment. `None` if the line is unclear.
fn assignment(written: &str, value: Option<&str>) -> Option<(String, String)> {
    let written = written.trim_start_matches("export ").trim();
    let name = written.to_uppercase();
    let (word, rest) = value?.split_once(char::is_whitespace).unwrap_or((value?, ""));
    // `prod] # a=b` is a header with a slip, and `A=1; B=2` would hide a key.
    let hides_more = !rest.trim_start().starts_with(['#', ';']) && rest.contains('=');
    if name.contains(['[', ']']) || (hides_more && KEY_VARIABLES.contains(&name.as_str())) {
        return None;
    }
    // Only a shell's variables are written in upper case, and there a semicolon ends the command.
    let word = if written == name { word.trim_end_matches(';') } else { word };
    Some((name, word.trim_matches(['"', '\'', '“', '”']).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "aws_access_key_id = GOOD\naws_secret_access_key = s\n";
    const OTHER: &str = "aws_access_key_id = OTHER\naws_secret_access_key = o\n";

    fn chosen(text: &str, configured: Option<&str>, of_environment: Option<&str>) -> String {
        match parse(text, configured, of_environment) {
            Ok(found) => format!("{} {} {:?}", found.key_id, found.secret_key, found.token),
            Err(problem) => problem,
        }
    }

    #[test]
    fn both_kinds_of_credentials_file_are_read() {
        let lines = "aws_access_key_id = id # mine\r\n# note\r\naws_secret_access_key=a/#;:b=\r\n";
        for text in [
            lines,
            &format!("[backup]\n{lines}"),
            &format!("[other]\n{OTHER}[default]\n{lines}[more]\n{OTHER}"),
            &lines.replacen(" =", ":", 1),
            "AWS_ACCESS_KEY_ID=id; export AWS_ACCESS_KEY_ID\nAWS_SECRET_ACCESS_KEY='a/#;:b=';",
            "export AWS_ACCESS_KEY_ID=\"id\"\nexport AWS_SECRET_ACCESS_KEY='a/#;:b='",
        ] {
            assert_eq!(chosen(text, None, None), "id a/#;:b= None", "{text}");
        }
        for text in ["", "aws_access_key_id = id", &lines.replace("= id", "= i\u{1}d")] {
            assert!(chosen(text, None, None).contains("needs the lines"), "{text}");
        }
    }

    #[test]
    fn no_profile_gets_the_lines_of_another() {
        for rest in [
            format!("[prod] # do not use\n{OTHER}"),
            format!("\u{feff}[prod]\n{OTHER}"),
            format!("  [prod]\t; see [default]\n{OTHER}"),
            "[sso] ; temporary\naws_session_token = t\n".to_owned(),
        ] {
            assert_eq!(chosen(&format!("[default]\n{GOOD}{rest}"), None, None), "GOOD s None");
        }
    }

    #[test]
    fn an_unclear_or_repeated_line_is_named_by_its_number_alone() {
        for (rest, problem) in [
            ("[prod", "line 4 is neither"),
            ("prod]", "line 4 is neither"),
            ("prod] # owner: ops", "line 4 is neither"),
            ("AWS_SESSION_TOKEN=hunter2; AWS_ACCESS_KEY_ID=id", "line 4 is neither"),
            ("hunter2", "line 4 is neither"),
            ("[default]", "line 5: the profile [default] has a second AWS_ACCESS_KEY_ID"),
        ] {
            let said = chosen(&format!("[default]\n{GOOD}{rest}\n{OTHER}"), None, None);
            assert!(said.starts_with(problem) && !said.contains("hunter2"), "{rest}: {said}");
        }
    }

    #[test]
    fn the_setting_chooses_the_profile_and_then_the_environment() {
        let two = format!("[default]\n{OTHER}[backup]\n{GOOD}");
        assert_eq!(chosen(&two, None, Some("backup")), "GOOD s None");
        assert_eq!(chosen(&two, Some("backup"), Some("default")), "GOOD s None");
        assert!(chosen(&two, None, Some("absent")).contains("no profile [absent]"));
        assert_eq!(chosen(GOOD, None, Some("absent")), "GOOD s None");
        assert!(chosen(GOOD, Some("absent"), None).contains("no profile [absent]"));
        let emptied = format!("[default]\n# aws_access_key_id = old\n[prod]\n{OTHER}");
        assert!(chosen(&emptied, None, None).starts_with("the profile [default] needs"));
        let no_default = format!("[other]\n{OTHER}[backup]\n{GOOD}");
        assert!(chosen(&no_default, None, None).contains("no profile [default]"));
    }
}
