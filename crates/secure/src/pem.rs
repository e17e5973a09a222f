//! Reads files of certificates and keys as people save and join them.
//!
//! Every section counts or is an error, except in a comment. The TLS library's own reader skips
//! what it does not recognise, so a node could lose a CA without a word.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use thiserror::Error;
use zeroize::Zeroizing;

use crate::text::decode_text;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

const CERTIFICATE: &str = "CERTIFICATE";
const ENCRYPTED_KEY: &str = "ENCRYPTED PRIVATE KEY";

/// The labels that tools write beside certificates and keys, and that hold neither.
const UNUSED: [&str; 5] =
    ["CERTIFICATE REQUEST", "DH PARAMETERS", "EC PARAMETERS", "PUBLIC KEY", "X509 CRL"];

/// Follows the file's name.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum PemError {
    #[error("is empty. Copy the file again")]
    Empty,
    #[error("holds no PEM {0}. Copy the right file")]
    Lacks(&'static str),
    #[error("is in the binary format DER. Convert it with `openssl {0} -inform DER -in FILE`")]
    Der(&'static str),
    #[error(
        "has binary data in line {0}, as when text in UTF-16 is appended to other text. Save all \
         of the file in UTF-8"
    )]
    Binary(usize),
    #[error("has other text before BEGIN in line {0}. Put BEGIN on a line of its own")]
    Misplaced(usize),
    #[error("has an incomplete or malformed PEM section from line {0} on. Copy the file again")]
    Malformed(usize),
    #[error("has a TRUSTED CERTIFICATE in line {0}. Convert it with `openssl x509 -in FILE`")]
    Trusted(usize),
    #[error(
        "has a {1} in line {0}, which is neither a certificate nor a key. Remove or convert it"
    )]
    Unknown(usize, String),
    #[error("has a key with a passphrase in line {0}. Decrypt it with `openssl pkey -in FILE`")]
    Encrypted(usize),
    #[error("has an invalid {0}. Copy the file again")]
    Invalid(&'static str),
}

struct Section<'a> {
    line: usize,
    label: &'a str,
    body: Vec<&'a str>,
}

impl Section<'_> {
    fn is_key(&self) -> bool {
        matches!(self.label, "PRIVATE KEY" | "EC PRIVATE KEY" | "RSA PRIVATE KEY" | ENCRYPTED_KEY)
    }

    fn check_label(&self) -> Result<(), PemError> {
        match self.label {
            "TRUSTED CERTIFICATE" => Err(PemError::Trusted(self.line)),
            label if label == CERTIFICATE || self.is_key() || UNUSED.contains(&label) => Ok(()),
            label => Err(PemError::Unknown(self.line, label.chars().take(40).collect())),
        }
    }

    fn der(&self) -> Result<Zeroizing<Vec<u8>>, PemError> {
        let words = Vec::from_iter(self.body.iter().flat_map(|line| line.split_whitespace()));
        let der = STANDARD.decode(Zeroizing::new(words.concat()).as_bytes());
        der.map(Zeroizing::new).map_err(|_| PemError::Malformed(self.line))
    }
}

/// All certificates of a file, in order. At least one.
pub fn certificates(file: &[u8]) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let text = decode_text(file);
    let all = sections(&text, "x509")?.into_iter().filter(|section| section.label == CERTIFICATE);
    let all: Vec<_> =
        all.map(|section| Ok(section.der()?.to_vec().into())).collect::<Result<_, _>>()?;
    if all.is_empty() { Err(PemError::Lacks("certificate")) } else { Ok(all) }
}

/// The first private key of a file.
pub fn private_key(file: &[u8]) -> Result<PrivateKeyDer<'static>, PemError> {
    let text = decode_text(file);
    let key = sections(&text, "pkey")?.into_iter().find(Section::is_key);
    let key = key.ok_or(PemError::Lacks("private key"))?;
    // OpenSSL's older format has the usual label, and a header.
    if key.label == ENCRYPTED_KEY || key.body.iter().any(|line| line.starts_with("Proc-Type:")) {
        return Err(PemError::Encrypted(key.line));
    }
    let der = key.der()?;
    let parsed = PrivateKeyDer::try_from(&der[..]).map_err(|_| PemError::Invalid("private key"))?;
    Ok(parsed.clone_key())
}

pub(crate) fn encode_certificate(der: &[u8]) -> Vec<u8> {
    // 48 bytes make a line of 64 characters.
    let lines: String = der.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
    format!("{BEGIN}{CERTIFICATE}{DASHES}\n{lines}{END}{CERTIFICATE}{DASHES}\n").into_bytes()
}

/// `command` is that of OpenSSL for the kind of file.
fn sections<'a>(text: &'a str, command: &'static str) -> Result<Vec<Section<'a>>, PemError> {
    match text.trim() {
        "" => return Err(PemError::Empty),
        // DER begins with the tag of a sequence, which reads as this digit.
        _ if text.starts_with('0') && text.contains('\u{2}') => return Err(PemError::Der(command)),
        _ => {}
    }
    let (mut all, mut open) = (Vec::new(), None::<Section<'_>>);
    for (number, line) in (1..).zip(text.lines()) {
        if line.contains('\0') {
            return Err(PemError::Binary(number));
        }
        let mut rest = trimmed(line);
        if let Some(mut section) = open.take() {
            let Some(end) = rest.strip_prefix(END) else {
                if rest.contains(DASHES) {
                    return Err(PemError::Malformed(section.line));
                }
                section.body.push(rest);
                open = Some(section);
                continue;
            };
            // A file without a last line end has the next file's beginning on the same line.
            let after = end.strip_prefix(section.label).and_then(|end| end.strip_prefix(DASHES));
            rest = trimmed(after.ok_or(PemError::Malformed(section.line))?);
            section.check_label()?;
            all.push(section);
        }
        if let Some(begin) = rest.strip_prefix(BEGIN) {
            let label = begin.strip_suffix(DASHES).filter(|label| !label.contains(DASHES));
            let label = label.ok_or(PemError::Malformed(number))?;
            open = Some(Section { line: number, label, body: Vec::new() });
        } else if rest.contains(BEGIN) && !rest.starts_with('#') {
            return Err(PemError::Misplaced(number));
        }
    }
    open.map_or(Ok(all), |section| Err(PemError::Malformed(section.line)))
}

/// A byte order mark is left where files were joined.
fn trimmed(line: &str) -> &str {
    line.trim_matches(|character: char| character.is_whitespace() || character == '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sections with the bytes 1, 2, 3 and 4, 5, 6.
    const A: &str = "-----BEGIN CERTIFICATE-----\nAQID\n-----END CERTIFICATE-----\n";
    const B: &str = "-----BEGIN CERTIFICATE-----\nBAUG\n-----END CERTIFICATE-----\n";

    fn utf16(text: &str) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn both_certificates_count_however_their_files_were_saved_and_joined() {
        let parameters = A.replace(CERTIFICATE, "EC PARAMETERS");
        for file in [
            format!("{A}{B}").into_bytes(),
            format!("\u{feff}{A}\u{feff}{B}").into_bytes(),
            format!("{}{B}", A.trim_end()).into_bytes(),
            format!("{}\u{feff}{B}", A.trim_end()).into_bytes(),
            format!("{A}{B}").replace('\n', " \r\n").into_bytes(),
            format!("subject=CN = a\n{A}\n{parameters}  {}", B.replace('\n', "\n  ")).into_bytes(),
            format!("{A}#{A}{B}").into_bytes(),
            [utf16(A), utf16(B)].concat(),
        ] {
            let found = certificates(&file).unwrap();
            assert_eq!(found, [vec![1, 2, 3], vec![4, 5, 6]].map(CertificateDer::from), "{file:?}");
        }
    }

    #[test]
    fn what_cannot_be_read_is_named_with_its_line() {
        let with = |label| format!("{A}{}", B.replace(CERTIFICATE, label)).into_bytes();
        for (file, error) in [
            (b" \n".to_vec(), PemError::Empty),
            (b"text\n".to_vec(), PemError::Lacks("certificate")),
            (b"\x30\x82\x01\x0a\x02\x01".to_vec(), PemError::Der("x509")),
            ([A.as_bytes(), &utf16(B)].concat(), PemError::Binary(4)),
            (format!("{A}ca: {B}").into_bytes(), PemError::Misplaced(4)),
            (format!("{A}{}", &B[..35]).into_bytes(), PemError::Malformed(4)),
            (format!("{}{B}", &A[..30]).into_bytes(), PemError::Malformed(1)),
            (format!("{A}{}", B.replace('\n', " ")).into_bytes(), PemError::Malformed(4)),
            (format!("{A}{}", B.replace("BAUG", "BA?G")).into_bytes(), PemError::Malformed(4)),
            (with("TRUSTED CERTIFICATE"), PemError::Trusted(4)),
            (with("PKCS7"), PemError::Unknown(4, "PKCS7".to_owned())),
        ] {
            assert_eq!(certificates(&file), Err(error));
        }
    }
}
