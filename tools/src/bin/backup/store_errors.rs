//! What a store's errors mean, in words that name the remedy. The library's own text buries both.

use std::error::Error;

use object_store::client::HttpError;

/// Characters of a server's answer that are shown. A proxy may send a whole page.
const ANSWER_CHARS_MAX: usize = 300;

/// Words in an error, and what to do about them.
const REMEDIES: [(&str, &str); 12] = [
    ("UnknownIssuer", "give the CA of its certificate as ca_file"),
    ("CaUsedAsEndEntity", "its certificate is a CA's own, and it needs one that this CA signs"),
    ("InvalidContentType", "it may want http:// in the endpoint"),
    ("reset by peer", "it may want https:// in the endpoint"),
    ("SignatureDoesNotMatch", "check the secret in the credentials, and the region"),
    ("InvalidAccessKeyId", "check the credentials"),
    ("AccessDenied", "check the rights of the credentials, which docs/reference/backup.md lists"),
    ("NoSuchBucket", "check the URL, or make the bucket"),
    ("NoSuchKey", "the endpoint must not name the bucket"),
    ("404 Not Found", "check that the endpoint is an S3 server"),
    ("No space left", "free some space, as docs/guide/backups.md says"),
    ("No such file", "another command on these backups may have begun, or the folder is gone"),
];

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |error| (*error).source())
}

/// Whether no answer came, even after the library's retries.
pub fn is_unanswered(error: &object_store::Error) -> bool {
    causes(error).any(|cause| cause.is::<HttpError>())
}

/// What the server said, or else the first cause.
pub fn words(error: &(dyn Error + 'static), server: Option<&str>) -> String {
    let text = error.to_string();
    let element = |name: &str| Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0);
    let said = match element("Code") {
        Some(code) => format!("{code}: {}", element("Message").unwrap_or_default()),
        None => causes(error).last().map_or_default(ToString::to_string),
    };
    let said = said.split_whitespace().collect::<Vec<_>>().join(" ");
    let said: String = said.trim_end_matches(['.', ':']).chars().take(ANSWER_CHARS_MAX).collect();
    let remedy = REMEDIES.iter().find(|(words, _)| said.contains(words));
    let server = server.map_or_default(|server| format!("{server}: "));
    format!("{server}{said}{}", remedy.map_or_default(|(_, remedy)| format!("; {remedy}")))
}
