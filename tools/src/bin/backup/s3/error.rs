//! Decides what each failure of an S3 request means, and retries the failures that may pass.

use std::error::Error;
use std::io;
use std::sync::Once;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use object_store::RetryError;
use object_store::client::{HttpError, HttpErrorKind};
use serde::Deserialize;

use crate::output::warn;
use crate::requests::causes;

pub type Result<T> = std::result::Result<T, S3Error>;

/// The pause before a retry doubles from the first to the longest.
const PAUSE_FIRST: Duration = Duration::from_millis(50);
pub const PAUSE_MAX: Duration = Duration::from_secs(5);

/// A request that has failed for so long is reported to the user. Single failures are normal on S3.
const WARN_AFTER: Duration = Duration::from_secs(2);

/// Characters of a server's answer that are shown. A proxy may send a whole page.
const ANSWER_CHARS_MAX: usize = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The S3 server itself says that the object does not exist. Only this kind counts as damage.
    Missing,
    /// The object's storage class cannot be read immediately.
    Archived,
    /// The S3 server itself reports a fault, which may pass or may concern only one object.
    Failed,
    /// The server is down, busy, or behind a proxy that has no route to the server.
    Transient,
    /// The answer does not follow the protocol. Retried, because a proxy may have answered.
    Malformed,
    /// The server does not implement the request.
    Unsupported,
    /// A retry would fail in the same way.
    Final,
}

#[derive(Clone, Debug, thiserror::Error)]
#[error("{text}")]
pub struct S3Error {
    pub kind: Kind,
    /// S3's name for the error, such as `AccessDenied`.
    pub code: Option<String>,
    text: String,
}

/// The body of an error, or an entry in the answer to a bulk delete.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Coded {
    code: String,
    #[serde(default)]
    message: String,
}

impl S3Error {
    pub fn new(kind: Kind, text: &str) -> Self {
        Self { kind, code: None, text: text.to_owned() }
    }

    /// An answer whose status is not a success.
    pub fn answered(status: StatusCode, body: &str) -> Self {
        let kind = match status.as_u16() {
            405 | 501 => Kind::Unsupported,
            408 | 429 | 500.. => Kind::Transient,
            _ => Kind::Final,
        };
        match quick_xml::de::from_str::<Coded>(body) {
            Ok(coded) if status.is_server_error() && kind == Kind::Transient => {
                Self::coded(coded, Kind::Failed)
            }
            Ok(coded) => Self::coded(coded, kind),
            // S3 gives every 404 a code.
            Err(_) if status == StatusCode::NOT_FOUND => Self::said(
                Kind::Transient,
                &format!("{status} {body}"),
                Some("check that the endpoint is an S3 server, and any proxy in front of it"),
            ),
            Err(_) => Self::said(kind, &format!("{status} {body}"), None),
        }
    }

    /// `otherwise` is the kind for a code that says nothing more.
    pub fn coded(Coded { code, message }: Coded, otherwise: Kind) -> Self {
        let kind = match code.as_str() {
            "NoSuchKey" | "NoSuchVersion" => Kind::Missing,
            // The next try reads the credentials again.
            "ExpiredToken" => Kind::Transient,
            "RequestTimeout" | "ServiceUnavailable" | "SlowDown" => Kind::Transient,
            "InternalError" => Kind::Failed,
            "InvalidObjectState" => Kind::Archived,
            "NotImplemented" => Kind::Unsupported,
            _ => otherwise,
        };
        let said = Self::said(kind, &format!("{code}: {message}"), remedy_for_code(&code));
        Self { code: Some(code), ..said }
    }

    fn unanswered(error: &HttpError) -> Self {
        let said = innermost(error);
        let is_final = error.kind() == HttpErrorKind::InvalidRequest || has_failed_in_tls(error);
        let remedy = TRANSPORT_REMEDIES.iter().find(|(words, _)| said.contains(words));
        let kind = if is_final { Kind::Final } else { Kind::Transient };
        Self::said(kind, &said, remedy.map(|(_, remedy)| *remedy))
    }

    fn said(kind: Kind, said: &str, remedy: Option<&str>) -> Self {
        let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
        let said = said.trim_end_matches(['.', ':']).chars().take(ANSWER_CHARS_MAX);
        let remedy = remedy.map_or_default(|remedy| format!("; {remedy}"));
        Self { kind, code: None, text: said.chain(remedy.chars()).collect() }
    }

    pub fn may_pass(&self) -> bool {
        matches!(self.kind, Kind::Failed | Kind::Transient | Kind::Malformed)
    }
}

impl From<HttpError> for S3Error {
    fn from(error: HttpError) -> Self {
        Self::unanswered(&error)
    }
}

/// The library's own variants go by the status alone, and its text buries what the server said.
impl From<object_store::Error> for S3Error {
    fn from(error: object_store::Error) -> Self {
        let answer = causes(&error).find_map(|cause| cause.downcast_ref::<RetryError>());
        if let Some(unanswered) = causes(&error).find_map(|cause| cause.downcast_ref()) {
            return Self::unanswered(unanswered);
        }
        match answer.map(|answer| (answer.status(), answer.body())) {
            Some((Some(status), body)) => Self::answered(status, body.unwrap_or_default()),
            // A redirect without a target: the bucket is in another region.
            Some((None, _)) => Self::said(Kind::Final, &innermost(&error), None),
            None => Self::said(Kind::Malformed, &innermost(&error), None),
        }
    }
}

fn remedy_for_code(code: &str) -> Option<&'static str> {
    Some(match code {
        "SignatureDoesNotMatch" => "check the secret in the credentials, and the region",
        "InvalidAccessKeyId" => "check the credentials",
        "ExpiredToken" => "renew the credentials",
        "AccessDenied" => {
            "check that the credentials have the permissions listed in docs/reference/backup.md"
        }
        "NoSuchBucket" => "check the URL, or create the bucket",
        // A missing object is no error, so this answers a request about the bucket.
        "NoSuchKey" => "the endpoint must not name the bucket",
        _ => return None,
    })
}

/// Words in an error of the transport, and what to do about them.
const TRANSPORT_REMEDIES: [(&str, &str); 4] = [
    ("UnknownIssuer", "set ca_file to the CA of the server's certificate"),
    (
        "CaUsedAsEndEntity",
        "the server presents a CA certificate, but needs a server certificate signed by that CA",
    ),
    ("InvalidContentType", "try http:// in the endpoint"),
    ("reset by peer", "try https:// in the endpoint"),
];

fn innermost(error: &(dyn Error + 'static)) -> String {
    causes(error).last().map_or_default(ToString::to_string)
}

/// rustls reports a rejected handshake as invalid data, and the connector wraps that error again.
fn has_failed_in_tls(error: &HttpError) -> bool {
    let outer = causes(error).find_map(|cause| cause.downcast_ref::<io::Error>());
    let mut nested = std::iter::successors(outer, |error| error.get_ref()?.downcast_ref());
    error.kind() == HttpErrorKind::Connect
        && nested.any(|error| error.kind() == io::ErrorKind::InvalidData)
}

/// The one retry policy for all requests to a server. The library's own retries are switched off.
#[derive(Clone, Debug)]
pub struct Retries {
    /// Counted from the first failure, so a request that has hung is also tried again.
    pub time: Duration,
    /// Named in errors, unless the server is Amazon's.
    pub server: Option<String>,
}

impl Retries {
    /// Every request may be repeated: no object changes, and a delete of a missing one succeeds.
    pub async fn run<T, F: Future<Output = Result<T>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T> {
        static WARNED: Once = Once::new();
        let (mut pause, mut first_failure) = (PAUSE_FIRST, None);
        loop {
            let error = match attempt().await {
                Ok(answer) => return Ok(answer),
                Err(error) => self.with_server(error),
            };
            let failing = first_failure.get_or_insert_with(Instant::now).elapsed();
            if !error.may_pass() || failing >= self.time {
                return Err(error);
            }
            if failing >= WARN_AFTER {
                let seconds = self.time.as_secs();
                WARNED.call_once(|| warn(format!("{error}. Retrying for up to {seconds} s")));
            }
            tokio::time::sleep(pause.min(self.time - failing)).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    }

    fn with_server(&self, error: S3Error) -> S3Error {
        let Some(server) = &self.server else { return error };
        S3Error { text: format!("{server}: {error}"), ..error }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_servers_own_code_makes_an_object_missing() {
        let coded = |code| format!("<?xml version=\"1.0\"?><Error><Code>{code}</Code></Error>");
        for (status, body, kind) in [
            (404, coded("NoSuchKey"), Kind::Missing),
            (404, coded("NoSuchVersion"), Kind::Missing),
            (404, coded("NoSuchBucket"), Kind::Final),
            (404, "<html><body>NoSuchKey</body></html>".to_owned(), Kind::Transient),
            (404, String::new(), Kind::Transient),
            (403, coded("InvalidObjectState"), Kind::Archived),
            (403, coded("AccessDenied"), Kind::Final),
            (500, coded("InternalError"), Kind::Failed),
            (503, coded("SlowDownRead"), Kind::Failed),
            (400, coded("RequestTimeout"), Kind::Transient),
            (502, "Bad Gateway".to_owned(), Kind::Transient),
            (503, coded("SlowDown"), Kind::Transient),
            (501, coded("NotImplemented"), Kind::Unsupported),
        ] {
            let error = S3Error::answered(StatusCode::from_u16(status).unwrap(), &body);
            assert_eq!(error.kind, kind, "{status} {body}");
        }
    }
}
