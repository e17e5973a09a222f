//! A join token: a short-lived client certificate with its key, the cluster's CAs and some of its
//! endpoints, as one word of text.

use std::io::{self, IsTerminal, Read};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::authority::{Authority, Key, Order};
use crate::files::{CertificateError, Files};
use crate::grant::Grant;
use crate::identity::Certified;
use crate::limits::FILE_BYTES_MAX;
use crate::pem;
use crate::text::decode_text;
use crate::trust::Trust;

const PREFIX: &str = "ballast1-";

/// Endpoints in a token. With these and three CAs, a token fits a terminal's line of 4,095 bytes.
const ENDPOINTS_MAX: usize = 5;

/// Lines into which a token may be wrapped.
const LINES_MAX: usize = 200;

/// No name of a volume or a host is this long, and every token is longer.
const CHARS_MIN: usize = 300;

#[derive(Debug, Error)]
pub enum TokenError {
    #[error("cannot read the token: {0}")]
    Unreadable(#[from] io::Error),
    #[error("no token was given. Paste the token at the prompt, or pass it on standard input")]
    Missing,
    #[error("the input is not a token, which begins with {PREFIX}")]
    NoToken,
    #[error("the token is cut short or altered. Copy all of the token again")]
    Damaged,
    #[error(
        "a token must not be an argument, because every user of this machine can read arguments. \
         {0}, and pass a new token on standard input"
    )]
    InArguments(String),
}

/// It has no `Debug` or `Display`, so that no message can show it.
pub struct Token {
    files: Files,
    certified: Certified,
    grant: Grant,
    endpoints: Vec<String>,
}

impl Token {
    /// Signs a token at the second `now`. Its holder will trust the CAs of `trust`.
    pub fn new(
        authority: &Authority,
        trust: &Trust,
        grant: Grant,
        mut endpoints: Vec<String>,
        (now, lifetime): (u64, Duration),
    ) -> Result<Self, CertificateError> {
        let order = Order::new(grant.identity()?, now, lifetime);
        let mut files = authority.issue(&order, &Key::generate()?)?;
        files.trust = trust.pem();
        endpoints.truncate(ENDPOINTS_MAX);
        Ok(Self { certified: files.certified()?, files, grant, endpoints })
    }

    pub fn files(&self) -> &Files {
        &self.files
    }

    pub fn certified(&self) -> &Certified {
        &self.certified
    }

    pub fn grant(&self) -> &Grant {
        &self.grant
    }

    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    pub fn trust(&self) -> Trust {
        Trust::from_pem(&self.files.trust).expect("the token's certificate was checked against it")
    }

    /// The fields are the endpoints, the key, the certificate and the CAs, each after its length in
    /// two bytes. A CRC-32 follows.
    pub fn text(&self) -> Zeroizing<String> {
        let key = Zeroizing::new(pem::private_key(self.files.key()).expect("it was loaded"));
        let certificates = [&self.files.chain[..], &self.files.trust].concat();
        let certificates = pem::certificates(&certificates).expect("they were loaded");
        let endpoints = self.endpoints.join(",");
        let fields = [endpoints.as_bytes(), key.secret_der()].into_iter();
        let mut bytes = Zeroizing::new(Vec::new());
        for field in fields.chain(certificates.iter().map(|certificate| &certificate[..])) {
            bytes.extend((field.len() as u16).to_le_bytes());
            bytes.extend(field);
        }
        let checksum = crc32fast::hash(&bytes);
        bytes.extend(checksum.to_le_bytes());
        Zeroizing::new(PREFIX.to_owned() + &Zeroizing::new(URL_SAFE_NO_PAD.encode(&bytes[..])))
    }

    /// Finds a token in any text, also one that a mail program has wrapped and quoted.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let Some((_, rest)) = text.split_once(PREFIX) else {
            return Err(if text.trim().is_empty() {
                TokenError::Missing
            } else {
                TokenError::NoToken
            });
        };
        let is_filler = |letter: char| !letter.is_ascii_alphanumeric() && !"-_".contains(letter);
        let mut joined = Zeroizing::new(String::new());
        let mut parts = rest.split(is_filler).filter(|part| !part.is_empty()).take(LINES_MAX);
        // Only the checksum tells where the token ends.
        let whole = parts.find_map(|part| {
            joined.push_str(part);
            Self::decode(&joined)
        });
        whole.ok_or(TokenError::Damaged)
    }

    fn decode(text: &str) -> Option<Self> {
        let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(text).ok()?);
        let (mut rest, checksum) = bytes.split_last_chunk()?;
        (crc32fast::hash(rest) == u32::from_le_bytes(*checksum)).then_some(())?;
        let mut fields = Vec::new();
        while let Some((length, after)) = rest.split_first_chunk() {
            let (field, after) = after.split_at_checked(u16::from_le_bytes(*length).into())?;
            fields.push(field);
            rest = after;
        }
        let [endpoints, key, certificate, trust @ ..] = &fields[..] else { return None };
        let trust = trust.iter().flat_map(|ca| pem::encode_certificate(ca)).collect();
        let files =
            Files::new(trust, pem::encode_certificate(certificate), Key::from_der(key).ok()?.pem());
        let certified = files.certified().ok()?;
        let endpoints = str::from_utf8(endpoints).ok()?.split(',').map(str::to_owned).collect();
        Some(Self { grant: Grant::of(&certified.identity)?, files, certified, endpoints })
    }

    /// Reads a token from standard input, or asks for it without echo if that is a terminal.
    pub fn read() -> Result<Self, TokenError> {
        if io::stdin().is_terminal() {
            return Self::ask();
        }
        let mut bytes = Zeroizing::new(Vec::new());
        io::stdin().take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
        Self::parse(&decode_text(&bytes))
    }

    /// Takes all lines of a paste, or the shell would get the token and keep it in its history.
    fn ask() -> Result<Self, TokenError> {
        let mut text = Zeroizing::new(String::new());
        for number in 0..LINES_MAX {
            let prompt =
                ["Token: ", "The rest of the token, or Enter: "].get(number).unwrap_or(&"");
            let line = Zeroizing::new(rpassword::prompt_password(prompt)?);
            text.extend([line.as_str(), "\n"]);
            if line.is_empty() || Self::parse(&text).is_ok() {
                break;
            }
        }
        Self::parse(&text)
    }

    /// Refuses a command line with a token. Call this before the parser, whose errors would repeat
    /// the token.
    pub fn check_arguments() -> Result<(), TokenError> {
        let mut arguments = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        let Some(word) = arguments.find(|word| word.len() >= CHARS_MIN && word.contains(PREFIX))
        else {
            return Ok(());
        };
        let identity = Self::parse(&word).map(|token| token.grant.short_identity().to_string());
        let identity = identity.unwrap_or_else(|_| "token/ID".to_owned());
        Err(TokenError::InArguments(format!("Run `ballastctl cluster revoke {identity}`")))
    }
}

#[cfg(test)]
mod tests {
    use ballast_block::ClusterId;

    use super::*;
    use crate::identity::Role;

    fn token() -> Token {
        let key = Key::generate().unwrap();
        let authority = Authority::new(ClusterId::from_bytes([1; 16]), key, 1 << 30).unwrap();
        let grant = Grant { role: Role::Host, name: Some("web-1.example".into()), uses: 1, id: 7 };
        let (endpoints, dates) = (vec!["a:1".into(), "[::1]:2".into()], (1 << 30, Duration::ZERO));
        Token::new(&authority, &authority.trust(), grant, endpoints, dates).unwrap()
    }

    #[test]
    fn a_token_survives_how_people_copy_it() {
        let token = token();
        let text = token.text().to_string();
        let (start, end) = text.split_at(70);
        for copy in [
            format!("{text}\r\n"),
            format!("Run this with the token:\n  \"{text}\""),
            format!("{start}\n   {end}"),
            format!("> {start}\r\n> {end}\r\n\r\nThanks\r\nroot@a:~#"),
        ] {
            let read = Token::parse(&copy).map_err(|error| error.to_string()).unwrap();
            assert_eq!((read.grant(), read.endpoints()), (token.grant(), token.endpoints()));
            assert_eq!((read.certified(), read.text()), (token.certified(), token.text()));
        }
    }

    #[test]
    fn a_token_that_is_cut_or_altered_anywhere_is_named_so() {
        let text = token().text().to_string();
        for at in PREFIX.len()..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            for wrong in [&text[..at], &format!("{}{other}{}", &text[..at], &text[at + 1..])] {
                assert!(matches!(Token::parse(wrong), Err(TokenError::Damaged)), "{at}");
            }
        }
        assert!(matches!(Token::parse(" \n"), Err(TokenError::Missing)));
        assert!(matches!(Token::parse(&text[1..]), Err(TokenError::NoToken)));
    }
}
