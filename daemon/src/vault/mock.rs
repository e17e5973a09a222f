//! For tests: an HTTP server on loopback, and a model of Vault's tokens to run in the server.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::json;

use super::Vault;

pub const HOST: &str = "127.0.0.1";

/// A table with neither a token's file nor a role.
pub fn table(address: &str) -> Vault {
    toml::from_str(&format!("address = '{address}'\nkey = 'ballast'")).unwrap()
}

/// `head` is the status, with any headers.
pub fn reply(head: &str, body: &str) -> String {
    format!("HTTP/1.0 {head}\r\nContent-Length: {}\r\n\r\n{body}", body.len())
}

pub fn refusal(status: u16, words: &str) -> String {
    reply(&format!("{status} -"), &json!({ "errors": [words] }).to_string())
}

pub struct Server {
    pub url: String,
    address: SocketAddr,
    requests: Arc<Mutex<Vec<String>>>,
    is_stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Server {
    /// `answer` turns the text of a request into the text of the reply.
    pub fn start(
        tls: Option<ServerConfig>,
        answer: impl Fn(&str) -> String + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind((HOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let url = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let requests = Arc::new(Mutex::new(Vec::<String>::new()));
        let is_stopped = Arc::new(AtomicBool::new(false));
        let (seen, stop, tls) = (requests.clone(), is_stopped.clone(), tls.map(Arc::new));
        let thread = std::thread::spawn(move || {
            let record = |request: &str| {
                seen.lock().unwrap().push(request.to_owned());
                answer(request)
            };
            for stream in listener.incoming().take_while(|_| !stop.load(Ordering::SeqCst)) {
                let stream = stream.unwrap();
                match tls.clone().map(|config| ServerConnection::new(config).unwrap()) {
                    Some(connection) => serve(StreamOwned::new(connection, stream), &record),
                    None => serve(stream, &record),
                }
            }
        });
        Self { url, address, requests, is_stopped, thread: Some(thread) }
    }

    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().unwrap().clone()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        let _wakes_the_thread = TcpStream::connect(self.address);
        let _panic_is_printed = self.thread.take().map(JoinHandle::join);
    }
}

/// Answers one request, whose body is a flat JSON object. The client hangs up on a certificate that
/// it rejects, and on an answer that is too long.
fn serve(stream: impl Read + Write, answer: &dyn Fn(&str) -> String) {
    let (mut stream, mut request) = (BufReader::new(stream), Vec::new());
    if stream.read_until(b'}', &mut request).is_ok_and(|bytes| bytes > 0) {
        let reply = answer(str::from_utf8(&request).unwrap());
        let _hung_up = stream.get_mut().write_all(reply.as_bytes());
    }
}

/// Times are in seconds.
#[derive(Default)]
pub struct Model {
    pub now: u64,
    /// The lease of each token. 0: tokens never end.
    pub ttl: u64,
    /// No token lasts beyond this time.
    pub last: Option<u64>,
    /// The end of each token.
    pub tokens: BTreeMap<String, u64>,
    /// The reply to each request whose path contains these words.
    pub fault: Option<(&'static str, String)>,
    pub logins: usize,
}

impl Model {
    /// Creates or renews a token, and returns the reply that says so.
    pub fn grant(&mut self, token: &str) -> String {
        let lease = self.last.map_or(self.ttl, |last| self.ttl.min(last.saturating_sub(self.now)));
        let end = if self.ttl == 0 { u64::MAX } else { self.now + lease };
        self.tokens.insert(token.to_owned(), end);
        let auth = json!({ "client_token": token, "lease_duration": lease, "renewable": true });
        reply("200 -", &json!({ "data": null, "auth": auth }).to_string())
    }

    pub fn answer(&mut self, request: &str) -> String {
        let path = request.split(' ').nth(1).unwrap();
        let token = request.lines().find_map(|line| line.strip_prefix("x-vault-token: "));
        let token = token.unwrap_or_default();
        if let Some((_, fault)) = self.fault.as_ref().filter(|(words, _)| path.contains(*words)) {
            return fault.clone();
        }
        let is_valid = self.tokens.get(token).is_some_and(|&end| self.now <= end);
        match path {
            "/v1/auth/kubernetes/login" if request.ends_with(r#"{"jwt":"jwt","role":"node"}"#) => {
                self.logins += 1;
                let token = format!("login-{}", self.logins);
                self.grant(&token)
            }
            "/v1/auth/kubernetes/login" => refusal(403, "permission denied"),
            _ if !is_valid => refusal(403, "permission denied, invalid token"),
            "/v1/auth/token/renew-self" => self.grant(token),
            "/v1/auth/token/revoke-self" => {
                self.tokens.remove(token);
                reply("204 -", "")
            }
            "/v1/transit/decrypt/ballast" if request.contains(r#"{"ciphertext":"vault:v1:"#) => {
                let key = "A".repeat(43) + "=";
                reply("200 -", &json!({ "data": { "plaintext": key } }).to_string())
            }
            _ => refusal(404, "no handler for route"),
        }
    }
}
