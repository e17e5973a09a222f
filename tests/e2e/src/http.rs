//! Requests in plain HTTP, and Prometheus text.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Status code and body of `http://HOST:PORT/PATH`.
pub fn get(url: &str) -> io::Result<(u16, String)> {
    let bad = |what: &str| io::Error::new(io::ErrorKind::InvalidData, format!("{url}: {what}"));
    let rest = url.strip_prefix("http://").ok_or_else(|| bad("not an http URL"))?;
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    let mut stream = TcpStream::connect(host)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // HTTP/1.0: the body ends with the connection.
    write!(stream, "GET /{path} HTTP/1.0\r\nHost: {host}\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or_else(|| bad("no header"))?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    Ok((status.ok_or_else(|| bad("no status"))?, body.to_string()))
}

pub struct Answer {
    pub status: u16,
    head: String,
    pub body: String,
}

impl Answer {
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut all = self.head.lines().filter_map(|line| line.split_once(':'));
        all.find(|header| header.0.eq_ignore_ascii_case(name)).map(|header| header.1.trim())
    }
}

/// Any request, for a server that may be slow and says how long its answer is. `headers` may
/// replace `Host`.
pub fn send(method: &str, url: &str, headers: &[(&str, &str)], body: &str) -> io::Result<Answer> {
    let bad = || io::Error::new(io::ErrorKind::InvalidData, format!("{url}: not HTTP"));
    let (host, path) =
        url.strip_prefix("http://").and_then(|rest| rest.split_once('/')).ok_or_else(bad)?;
    let mut request = format!("{method} /{path} HTTP/1.1\r\nContent-Length: {}\r\n", body.len());
    let own = headers.iter().all(|header| header.0 != "Host").then_some(("Host", host));
    request.extend(headers.iter().chain(&own).map(|(name, value)| format!("{name}: {value}\r\n")));
    let mut stream = BufReader::new(TcpStream::connect(host)?);
    stream.get_ref().set_read_timeout(Some(24 * TIMEOUT))?;
    stream.get_mut().write_all(format!("{request}\r\n{body}").as_bytes())?;
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    let status = head.split(' ').nth(1).and_then(|code| code.parse().ok()).ok_or_else(bad)?;
    let mut answer = Answer { status, head, body: String::new() };
    let length =
        answer.header("content-length").and_then(|text| text.parse().ok()).ok_or_else(bad)?;
    stream.take(length).read_to_string(&mut answer.body)?;
    Ok(answer)
}

/// The sum of a metric over all its label sets; none when it is not there.
pub fn metric(text: &str, name: &str) -> Option<f64> {
    let samples = text
        .lines()
        .filter(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with([' ', '{'])));
    let values: Vec<f64> =
        samples.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect();
    (!values.is_empty()).then(|| values.iter().sum())
}

#[cfg(test)]
mod tests {
    #[test]
    fn metrics_are_summed_over_labels() {
        let text = "# TYPE a counter\na{x=\"1\"} 2\na{x=\"2\"} 3.5\nab 9\n";
        assert_eq!(super::metric(text, "a"), Some(5.5));
        assert_eq!(super::metric(text, "b"), None);
    }
}
