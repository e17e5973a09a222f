//! The requests to S3 that the library lacks, or whose answers it does not check or pass on: lists,
//! deletes, versions, locks and the bucket's settings.

use std::fmt::Write;
use std::sync::Arc;

use ballast_repository::{Listed, LockTime, Version};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use hyper::{Method, Response};
use jiff::Timestamp;
use md5::{Digest, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpRequest};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::error::{Coded, Kind, Result, Retries, S3Error};
use super::lifecycle::{Lifecycle, is_archive_class};

const XMLNS: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// Single deletes under way together, on a server without the bulk request.
const DELETES_AT_ONCE: usize = 16;

/// The start of 2026. No repository is older, so an id that says so is no time.
const FIRST_PUT_MS: i64 = 1_767_225_600_000;

/// The mode in which nobody can shorten a lock.
const COMPLIANCE: &str = "COMPLIANCE";

/// A repository's part of a bucket.
pub struct Bucket {
    pub client: HttpClient,
    pub credentials: AwsCredentialProvider,
    pub retries: Retries,
    pub region: String,
    /// Of the bucket, without a slash at its end.
    pub url: String,
    /// Empty, or with a slash at its end.
    pub prefix: String,
}

/// A version, as a list has it.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Stored {
    /// Below the repository's prefix.
    pub key: String,
    pub version_id: String,
    pub size: u64,
    #[serde(default)]
    pub storage_class: String,
    last_modified: Timestamp,
}

impl Stored {
    /// When it was put, in ms since 1970. SeaweedFS counts the renewal of a lock as a modification,
    /// but begins its ids with the nanoseconds that were left until the end of an `i64`.
    pub fn put_ms(&self) -> i64 {
        let (id, modified_ms) = (&self.version_id, self.last_modified.as_millisecond());
        let is_such = id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        let left = is_such.then(|| i64::from_str_radix(&id[..16], 16).ok()).flatten();
        let put_ms = left.map(|left_ns| (i64::MAX - left_ns) / 1_000_000);
        put_ms.filter(|ms| (FIRST_PUT_MS..modified_ms).contains(ms)).unwrap_or(modified_ms)
    }
}

/// Which names a list has.
#[derive(Clone, Copy)]
pub enum Listing {
    Current,
    /// Also the names that are deleted.
    Versions,
}

/// A page of either listing.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Page {
    #[serde(default)]
    contents: Vec<Current>,
    /// By name, then the newest first.
    #[serde(default)]
    version: Vec<Stored>,
    #[serde(default)]
    common_prefixes: Vec<Folder>,
    /// Required, so that a proxy's page does not pass for an empty list.
    is_truncated: bool,
    next_continuation_token: Option<String>,
    next_key_marker: Option<String>,
    next_version_id_marker: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Current {
    key: String,
    size: u64,
    #[serde(default)]
    storage_class: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DeleteResult {
    #[serde(default)]
    deleted: Vec<IgnoredAny>,
    #[serde(default)]
    error: Vec<Coded>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Folder {
    prefix: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Configuration {
    rule: Option<Rule>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Rule {
    default_retention: Option<Retention>,
}

/// A bucket's has days or years, a version's a date.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Retention {
    mode: Option<String>,
    days: Option<u32>,
    years: Option<u32>,
    retain_until_date: Option<Timestamp>,
}

/// How a bucket locks new objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locking {
    Off,
    NoDefault,
    Governance,
    Compliance { days: u32 },
}

impl Bucket {
    /// `None` if the server knows no rules, or the credentials lack the permission.
    pub async fn lifecycle(&self) -> Result<Option<Lifecycle>> {
        match self.read(&format!("{}?lifecycle=", self.url)).await {
            Err(error) if error.code.as_deref() == Some("NoSuchLifecycleConfiguration") => {
                Ok(Some(Lifecycle::default()))
            }
            Err(error) if !error.may_pass() => Ok(None),
            rules => rules.map(Some),
        }
    }

    /// The header `x-amz-expiration` of a small object, if the object can be read and has one.
    pub async fn expiration(&self, name: &str) -> Result<Option<String>> {
        let url = self.url_of(name);
        let answer = match self.retries.run(|| self.send_once(Method::GET, &url, None)).await {
            Err(error) if !error.may_pass() || error.kind == Kind::Failed => return Ok(None),
            answer => answer?,
        };
        let header = answer.headers().get("x-amz-expiration");
        Ok(header.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned()))
    }

    /// Whether the server answers a read of a small object, with the object or with its absence.
    pub async fn answers_for(&self, name: &str) -> bool {
        let answer = self.send_once(Method::GET, &self.url_of(name), None).await;
        answer.err().is_none_or(|error| matches!(error.kind, Kind::Missing | Kind::Archived))
    }

    pub async fn locking(&self) -> Result<Locking> {
        let is_off = |code: &str| code.contains("LockConfigurationNotFound");
        let rule = match self.read::<Configuration>(&format!("{}?object-lock=", self.url)).await {
            Err(error) if error.code.as_deref().is_some_and(is_off) => return Ok(Locking::Off),
            configuration => configuration?.rule,
        };
        Ok(match rule.and_then(|rule| rule.default_retention) {
            Some(Retention { mode: Some(mode), days, years, .. }) if mode == COMPLIANCE => {
                let of_years = years.unwrap_or(0).saturating_mul(365);
                Locking::Compliance { days: days.unwrap_or(0).max(of_years) }
            }
            Some(Retention { mode: Some(_), .. }) => Locking::Governance,
            _ => Locking::NoDefault,
        })
    }

    /// The objects whose names begin so, without that beginning.
    pub fn objects(self: &Arc<Self>, prefix: &str) -> BoxStream<'static, Result<Listed>> {
        let skipped = self.prefix.len() + prefix.len();
        let listed = move |Current { key, size, storage_class }| {
            let name = key.get(skipped..).unwrap_or_default().to_owned();
            Ok(Listed { name, bytes: size, is_archived: is_archive_class(&storage_class) })
        };
        let pages = self.pages(Listing::Current, prefix, "");
        pages.map_ok(move |page| stream::iter(page.contents).map(listed)).try_flatten().boxed()
    }

    /// The oldest version of each name that begins so. The markers that deletes leave don't count.
    pub fn first_versions(self: &Arc<Self>, prefix: &str) -> BoxStream<'static, Result<Stored>> {
        let (mut oldest, skipped) = (None::<Stored>, self.prefix.len());
        // A name's versions may go on in the next page.
        let firsts = self.pages(Listing::Versions, prefix, "").map_ok(move |page| {
            let mut firsts = Vec::new();
            for mut version in page.version {
                version.key = version.key.get(skipped..).unwrap_or_default().to_owned();
                firsts.extend(oldest.take().filter(|oldest| oldest.key != version.key));
                oldest = Some(version);
            }
            firsts.extend(oldest.take_if(|_| !page.is_truncated));
            stream::iter(firsts).map(Ok)
        });
        firsts.try_flatten().boxed()
    }

    pub async fn first_version(self: &Arc<Self>, name: &str) -> Result<Option<Stored>> {
        Ok(self.first_versions(name).try_next().await?.filter(|version| version.key == name))
    }

    /// The names of the folders in a folder.
    pub async fn folders(self: &Arc<Self>, listing: Listing, folder: &str) -> Result<Vec<String>> {
        let name =
            |folder: &Folder| Some(folder.prefix.strip_suffix('/')?.rsplit('/').next()?.to_owned());
        let pages = self.pages(listing, &folder_prefix(folder), "&delimiter=%2F");
        let names = pages.map_ok(|page| page.common_prefixes.iter().filter_map(name).collect());
        names.try_concat().await
    }

    fn pages(
        self: &Arc<Self>,
        listing: Listing,
        prefix: &str,
        more: &str,
    ) -> impl Stream<Item = Result<Page>> + use<> {
        let prefix = escaped(&format!("{}{prefix}", self.prefix));
        let request = match listing {
            Listing::Current => "list-type=2",
            Listing::Versions => "versions=",
        };
        let (bucket, url) = (self.clone(), format!("{}?{request}&prefix={prefix}{more}", self.url));
        stream::try_unfold(Some(String::new()), move |markers| {
            let (bucket, url) = (bucket.clone(), url.clone());
            async move {
                let Some(markers) = markers else { return Ok(None) };
                let page: Page = bucket.read(&format!("{url}{markers}")).await?;
                let marker = |name, value: &Option<String>| match value.as_deref() {
                    None | Some("") => String::new(),
                    Some(value) => format!("&{name}={}", escaped(value)),
                };
                let next = marker("continuation-token", &page.next_continuation_token)
                    + &marker("key-marker", &page.next_key_marker)
                    + &marker("version-id-marker", &page.next_version_id_marker);
                if page.is_truncated && (next.is_empty() || next == markers) {
                    return Err(malformed("the listing does not advance to the next page"));
                }
                let next = page.is_truncated.then_some(next);
                Ok(Some((page, next)))
            }
        })
    }

    /// Deletes those of the objects that exist, at most a thousand.
    pub async fn delete(self: Arc<Self>, names: Vec<String>) -> Result<()> {
        match self.retries.run(|| self.delete_together(&names)).await {
            Err(error) if error.kind == Kind::Unsupported => {}
            ended => return ended,
        }
        let deletes = stream::iter(names).map(move |name| {
            let bucket = self.clone();
            async move {
                match bucket.change(Method::DELETE, &bucket.url_of(&name), None).await {
                    Err(error) if error.kind != Kind::Missing => Err(error),
                    _ => Ok(()),
                }
            }
        });
        deletes.buffer_unordered(DELETES_AT_ONCE).try_collect().await
    }

    async fn delete_together(&self, names: &[String]) -> Result<()> {
        let mut body = format!("<Delete xmlns=\"{XMLNS}\">");
        for name in names {
            let key = quick_xml::escape::escape(format!("{}{name}", self.prefix));
            write!(body, "<Object><Key>{key}</Key></Object>").expect("a string takes all");
        }
        body += "</Delete>";
        let url = format!("{}?delete=", self.url);
        let DeleteResult { deleted, error } =
            decode(self.send_once(Method::POST, &url, Some(&body)).await?)?;
        if deleted.is_empty() && error.is_empty() {
            return Err(malformed("the result of a delete names no object"));
        }
        let mut errors = error.into_iter().map(|coded| S3Error::coded(coded, Kind::Final));
        errors.find(|error| error.kind != Kind::Missing).map_or(Ok(()), Err)
    }

    /// Locks a version until that time, unless it is locked for longer.
    pub async fn keep(&self, version: &Version, until_ms: u64) -> Result<()> {
        let url =
            format!("{}?retention=&versionId={}", self.url_of(&version.name), escaped(&version.id));
        let until = Timestamp::from_second(until_ms.div_ceil(1000) as i64);
        let until = until.expect("a lock's time has a limit");
        let body = format!(
            "<Retention xmlns=\"{XMLNS}\"><Mode>{COMPLIANCE}</Mode>\
             <RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        let failed = match self.change(Method::PUT, &url, Some(&body)).await {
            // For an object from before the versioning, SeaweedFS says yes and does nothing.
            Ok(()) if version.id == "null" => S3Error::new(
                Kind::Final,
                "the store does not lock this object, which may predate the bucket's versioning. \
                 Create a new repository",
            ),
            Ok(()) => return Ok(()),
            Err(failed) if failed.may_pass() => return Err(failed),
            // A refusal is also the answer if the lock would become shorter.
            Err(refused) => refused,
        };
        match self.read(&url).await {
            Ok(Retention { mode: Some(mode), retain_until_date: Some(date), .. })
                if mode == COMPLIANCE && date >= until =>
            {
                Ok(())
            }
            Err(other) if other.may_pass() => Err(other),
            _ => Err(failed),
        }
    }

    fn url_of(&self, name: &str) -> String {
        let key = escaped(&format!("{}{name}", self.prefix)).replace("%2F", "/");
        format!("{}/{key}", self.url)
    }

    async fn read<T: DeserializeOwned>(&self, url: &str) -> Result<T> {
        self.retries.run(|| async { decode(self.send_once(Method::GET, url, None).await?) }).await
    }

    /// S3 answers such a request without a body, unlike a proxy that has not passed the request on.
    async fn change(&self, method: Method, url: &str, body: Option<&str>) -> Result<()> {
        let attempt = || async {
            let answer = self.send_once(method.clone(), url, body).await?;
            answer.body().trim_ascii().is_empty().ok_or_else(|| malformed("it has a body"))
        };
        self.retries.run(attempt).await
    }

    async fn send_once(
        &self,
        method: Method,
        url: &str,
        body: Option<&str>,
    ) -> Result<Response<Bytes>> {
        let mut request = HttpRequest::new(body.unwrap_or_default().to_owned().into());
        let too_long = |_| S3Error::new(Kind::Final, "an object name is too long for a request");
        (*request.method_mut(), *request.uri_mut()) = (method, url.parse().map_err(too_long)?);
        if let Some(body) = body {
            let sum = STANDARD.encode(Md5::digest(body)).parse().expect("it is base64");
            request.headers_mut().insert("content-md5", sum);
            let xml = "application/xml".parse().expect("it is ASCII");
            request.headers_mut().insert("content-type", xml);
        }
        let credentials = self.credentials.get_credential().await?;
        AwsAuthorizer::new(&credentials, "s3", &self.region).try_authorize(&mut request, None)?;
        let (head, body) = self.client.execute(request).await?.into_parts();
        let body = body.bytes().await?;
        match head.status.is_success() {
            true if is_web_page(&body) => Err(malformed("it is a web page")),
            true => Ok(Response::from_parts(head, body)),
            false => Err(S3Error::answered(head.status, &String::from_utf8_lossy(&body))),
        }
    }
}

/// Such a page may be valid XML, and would then pass for an answer that has no entries.
fn is_web_page(body: &[u8]) -> bool {
    let begins = |tag: &[u8]| {
        body.trim_ascii_start()
            .get(..tag.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(tag))
    };
    begins(b"<html") || begins(b"<!doctype html")
}

fn decode<T: DeserializeOwned>(answer: Response<Bytes>) -> Result<T> {
    quick_xml::de::from_reader(&answer.body()[..]).map_err(|error| malformed(&error.to_string()))
}

fn malformed(why: &str) -> S3Error {
    S3Error::new(Kind::Malformed, &format!("the response is not a valid S3 response ({why})"))
}

/// How the names in a folder begin. The empty name is the top.
pub fn folder_prefix(folder: &str) -> String {
    if folder.is_empty() { String::new() } else { format!("{folder}/") }
}

/// As S3's signatures need it.
fn escaped(text: &str) -> String {
    text.bytes().fold(String::new(), |mut escaped, byte| {
        match byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            true => escaped.push(byte.into()),
            false => write!(escaped, "%{byte:02X}").expect("a string takes all"),
        }
        escaped
    })
}

/// What the user must change, if the bucket does not lock new objects for long enough.
pub fn complaint(found: Locking, time: LockTime) -> Option<String> {
    let needed = time.retention_days();
    let (has, first) = match found {
        Locking::Compliance { days } if days >= needed => return None,
        Locking::Compliance { days } => (format!("a default retention of only {days} days"), ""),
        Locking::Governance => ("a retention in governance mode, which can be lifted".into(), ""),
        Locking::NoDefault => ("no default retention".into(), ""),
        Locking::Off => ("no object lock".into(), "turn on its versioning and object lock, and "),
    };
    Some(format!(
        "the bucket has {has}. For lock = \"{}d\", {first}set its default retention to {needed} \
         days in compliance mode: see \"Lock the backups\" in docs/guide/backups.md",
        time.days
    ))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;
    use std::time::Duration;

    use object_store::aws::AwsCredential;
    use object_store::client::{HttpConnector, ReqwestConnector};
    use object_store::{ClientOptions, StaticCredentialProvider};

    use super::*;

    /// Runs `work` against a server that expects these words in requests, and gives these answers.
    fn against<T>(script: &[(&str, u16, &str)], work: impl AsyncFnOnce(Arc<Bucket>) -> T) -> T {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/acme", listener.local_addr().unwrap());
        let answers = Vec::from_iter(script.iter().map(|step| (step.1, step.2.to_owned())));
        let (tell, told) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for ((status, body), stream) in answers.into_iter().zip(listener.incoming().flatten()) {
                let lines = BufReader::new(&stream).lines().map(|line| line.unwrap());
                tell.send(lines.take_while(|line| !line.is_empty()).collect::<String>()).unwrap();
                let head = format!("connection: close\r\ncontent-length: {}", body.len());
                write!(&stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}").unwrap();
            }
        });
        let options = ClientOptions::new().with_allow_http(true);
        let (key_id, secret_key) = ("made-up".to_owned(), "made-up".to_owned());
        let keys = AwsCredential { key_id, secret_key, token: None };
        let bucket = Bucket {
            client: ReqwestConnector::default().connect(&options).unwrap(),
            credentials: Arc::new(StaticCredentialProvider::new(keys)),
            retries: Retries { time: Duration::from_mins(1), server: None },
            region: "us-east-1".to_owned(),
            url,
            prefix: "a b/".to_owned(),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let result = runtime.block_on(work(Arc::new(bucket)));
        for (words, ..) in script {
            let request = told.try_recv().expect(words);
            assert!(request.contains(words), "{request} lacks {words}");
        }
        result
    }

    #[test]
    fn the_first_version_is_found_across_pages_markers_and_a_busy_server() {
        let version = |key, id| {
            format!(
                "<Version><Key>a b/{key}</Key><VersionId>{id}</VersionId><Size>1</Size>\
                 <LastModified>2026-12-01T02:00:00.000Z</LastModified></Version>\
                 <DeleteMarker><Key>a b/{key}</Key><VersionId>marker</VersionId></DeleteMarker>"
            )
        };
        let more = "<IsTruncated>true</IsTruncated><NextKeyMarker>a b/y</NextKeyMarker>\
                    <NextVersionIdMarker>y+2</NextVersionIdMarker>";
        let [x2, x1, y2, y1] =
            [("x", "x2"), ("x", "x1"), ("y", "y+2"), ("y", "y1")].map(|(key, id)| version(key, id));
        let first = format!("<L>{more}{x2}{x1}{y2}</L>");
        let last = format!("<L><IsTruncated>false</IsTruncated>{y1}</L>");
        let (top, next) = ("prefix=a%20b%2F ", "key-marker=a%20b%2Fy&version-id-marker=y%2B2");
        let list = async |bucket: Arc<Bucket>| {
            let versions =
                bucket.first_versions("").map_ok(|version| version.key + " " + &version.version_id);
            versions.try_collect::<Vec<_>>().await
        };
        let found = against(&[(top, 200, &first), (next, 503, ""), (next, 200, &last)], list);
        assert_eq!(found.unwrap(), ["x x1", "y y1"]);
        let endless = against(&[(top, 200, &first), (next, 200, &first)], list);
        assert!(endless.unwrap_err().to_string().contains("does not advance"));
    }

    #[test]
    fn a_refused_renewal_is_no_error_only_if_the_lock_is_long_enough() {
        let version = Version { name: "x/y".to_owned(), id: "1".to_owned(), bytes: 1 };
        for (mode, year, is_kept) in
            [(COMPLIANCE, 2028, true), (COMPLIANCE, 2026, false), ("GOVERNANCE", 2028, false)]
        {
            let date = format!("<RetainUntilDate>{year}-01-01T00:00:00Z</RetainUntilDate>");
            let has = format!("<Retention><Mode>{mode}</Mode>{date}</Retention>");
            let get = "GET /acme/a%20b/x/y?retention=&versionId=1 ";
            let script = [("content-md5: ", 403, "AccessDenied"), (get, 200, &has)];
            let kept =
                against(&script, async |bucket| bucket.keep(&version, 1_800_000_000_000).await);
            assert_eq!(kept.is_ok(), is_kept, "{mode} {year}: {kept:?}");
        }
    }

    #[test]
    fn a_proxys_answer_renews_no_lock() {
        let version = Version { name: "x".to_owned(), id: "1".to_owned(), bytes: 1 };
        let script = [("PUT ", 200, "Back soon"), ("PUT ", 200, "")];
        against(&script, async |bucket| bucket.keep(&version, 1_800_000_000_000).await).unwrap();
    }

    #[test]
    fn a_default_retention_may_be_in_years() {
        let rule = "<C><Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Years>2</Years>\
                    </DefaultRetention></Rule></C>";
        let found = against(&[("?object-lock=", 200, rule)], async |bucket| bucket.locking().await);
        assert_eq!(found.unwrap(), Locking::Compliance { days: 730 });
    }
}
