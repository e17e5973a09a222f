//! Just enough HTTP for S3, with one request on each connection.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;

/// A request as it arrives, with its path and query decoded.
pub struct Call {
    pub method: String,
    pub path: String,
    pub body: Vec<u8>,
    parameters: BTreeMap<String, String>,
    headers: BTreeMap<String, String>,
}

impl Call {
    /// `None` if the client leaves before the end of the request.
    pub fn read(stream: &TcpStream) -> Option<Call> {
        let mut reader = BufReader::new(stream);
        let lines = (&mut reader).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let (first, rest) = head.split_first()?;
        let mut words = first.split(' ');
        let (method, target) = (words.next()?, words.next()?);
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let parameters = query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let parameters = parameters.map(|(name, value)| (name.to_owned(), decoded(value)));
        let headers = rest.iter().filter_map(|line| line.split_once(':'));
        let headers: BTreeMap<String, String> =
            headers.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())).collect();
        let length: usize =
            headers.get("content-length").map_or(Ok(0), |text| text.parse()).ok()?;
        let mut body = vec![0; length];
        reader.read_exact(&mut body).ok()?;
        let (method, path) = (method.to_owned(), decoded(path));
        Some(Call { method, path, body, parameters: parameters.collect(), headers })
    }

    pub fn parameter(&self, name: &str) -> Option<&str> {
        self.parameters.get(name).map(String::as_str)
    }

    /// `name` is in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }
}

/// Undoes the percent-encoding of ASCII text.
fn decoded(text: &str) -> String {
    let mut pieces = text.split('%');
    let mut plain = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (digits, rest) = piece.split_at(2);
        plain.push(char::from(u8::from_str_radix(digits, 16).expect("hex digits follow a %")));
        plain.push_str(rest);
    }
    plain
}

pub struct Reply {
    status: u16,
    /// Each with its line end.
    headers: String,
    body: Vec<u8>,
}

impl Reply {
    pub fn new(status: u16, body: impl Into<Vec<u8>>) -> Reply {
        Reply { status, headers: String::new(), body: body.into() }
    }

    /// An error as S3 words it.
    pub fn error(status: u16, code: &str) -> Reply {
        let error = format!("<Error><Code>{code}</Code><Message>Made up</Message></Error>");
        Reply::new(status, format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n{error}"))
    }

    pub fn with(self, name: &str, value: &str) -> Reply {
        Reply { headers: format!("{}{name}: {value}\r\n", self.headers), ..self }
    }

    /// If `is_cut`, announces the whole body and sends half.
    pub fn send(&self, mut stream: &TcpStream, is_cut: bool) -> io::Result<()> {
        let (status, headers, length) = (self.status, &self.headers, self.body.len());
        let head = format!(
            "HTTP/1.1 {status} Made up\r\n{headers}content-length: {length}\r\n\
             connection: close\r\n\r\n"
        );
        let sent = if is_cut { length / 2 } else { length };
        stream.write_all(&[head.as_bytes(), &self.body[..sent]].concat())
    }
}
