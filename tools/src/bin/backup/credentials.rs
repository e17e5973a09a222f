//! The credentials for S3, from a file or the environment. Never asks a cloud's metadata service,
//! and never shows a secret.

use std::collections::BTreeMap;
use std::path::Path;

use object_store::aws::AwsCredential;

use crate::output::Failure;
use crate::place::read_text;

const NAMES: [&str; 3] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"];

pub fn find(file: Option<&Path>) -> Result<AwsCredential, Failure> {
    let [id, secret, _] = NAMES;
    let Some(file) = file else {
        return gather(|name| std::env::var(name).ok()).ok_or_else(|| {
            format!("S3 needs credentials: give a credentials file, or set {id} and {secret}")
                .into()
        });
    };
    parse(&read_text(file).map_err(Failure::at(file))?).ok_or_else(|| {
        let lines = format!("`{id} = …` and `{secret} = …`").to_lowercase();
        Failure::at(file)(format!(
            "it needs the lines {lines}, in [default] if it has several profiles"
        ))
    })
}

fn gather(value: impl Fn(&str) -> Option<String>) -> Option<AwsCredential> {
    // The library panics at what can't stand in a header.
    let is_usable =
        |text: &String| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
    let [id, secret, token] = NAMES.map(|name| Some(value(name)?.trim().to_owned()));
    Some(AwsCredential {
        key_id: id.filter(is_usable)?,
        secret_key: secret.filter(|secret| !secret.is_empty())?,
        token: token.filter(is_usable),
    })
}

/// The file of Amazon's tools, or one of variables for a shell.
fn parse(text: &str) -> Option<AwsCredential> {
    let (mut profiles, mut profile) = (BTreeMap::<_, BTreeMap<_, _>>::new(), "default");
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            profile = name.trim();
        } else if let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
            let value = value.split_whitespace().next().unwrap_or_default();
            let value = value.trim_matches(['"', '\'', '“', '”']);
            profiles.entry(profile).or_default().insert(name.trim().to_uppercase(), value);
        }
    }
    let only = profiles.values().next().filter(|_| profiles.len() == 1);
    let values = profiles.get("default").or(only)?;
    gather(|name| values.get(name).map(|value| (*value).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_file_are_read() {
        let read = |text: &str| {
            parse(text).map(|credential| format!("{} {}", credential.key_id, credential.secret_key))
        };
        let lines = "aws_access_key_id = id # mine\r\n# note\r\naws_secret_access_key=a/b=\r\n";
        let other = "[other]\naws_access_key_id = no\naws_secret_access_key = no\n";
        for text in [
            lines,
            &format!("[backup]\n{lines}"),
            &format!("{other}[default]\n{lines}{other}"),
            "export AWS_ACCESS_KEY_ID=\"id\"\nexport AWS_SECRET_ACCESS_KEY='a/b='",
        ] {
            assert_eq!(read(text).as_deref(), Some("id a/b="), "{text}");
        }
        let unusable = lines.replace("= id", "= i\u{1}d");
        for text in ["", "aws_access_key_id = id", &format!("{other}[backup]\n{lines}"), &unusable]
        {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
