//! An S3 server in memory, on 127.0.0.1, that misbehaves when a test tells it to.
//!
//! It has one bucket, and answers the requests that `ballast-backup` makes. It records access keys,
//! but checks no signature. It also stands in for the endpoint from which a pod gets credentials.

mod bucket;
mod wire;

use std::io;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use serde_json::json;

use self::bucket::Bucket;
pub use self::bucket::{Effect, Rule, Settings};
use self::wire::{Call, Reply};
use crate::process;

const CREDENTIALS_PATH: &str = "/credentials";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Put,
    Get,
    List,
    Versions,
    BulkDelete,
    Delete,
    Lifecycle,
    ObjectLock,
    Retention,
    Credentials,
}

/// What happens to a request in place of the right answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// An error of S3's own, with its status and code.
    Error(u16, &'static str),
    /// A proxy in front of the server answers, with this status and an HTML page.
    Proxy(u16),
    /// The connection is closed without an answer. The port stays bound, so that no other program
    /// can take the port and receive the client's retries.
    Down,
    /// The connection stays open and silent until the client gives up.
    Hang,
    /// The request takes effect, and the connection is closed halfway through the answer's body.
    CutBody,
    /// The request takes effect, but the answer is 500.
    DoneButFailed,
    /// Just before a put, another client puts other bytes of the same length under the name.
    Forestalled,
}

impl Fault {
    pub const ACCESS_DENIED: Fault = Fault::Error(403, "AccessDenied");
    pub const EXPIRED_TOKEN: Fault = Fault::Error(400, "ExpiredToken");
    pub const NOT_IMPLEMENTED: Fault = Fault::Error(501, "NotImplemented");
    pub const SLOW_DOWN: Fault = Fault::Error(503, "SlowDown");
}

#[derive(Clone, Debug)]
pub struct Request {
    pub kind: Kind,
    /// The object's whole name; empty for a request about the bucket.
    pub name: String,
    /// Empty if the request is not signed.
    pub access_key: String,
    pub session_token: Option<String>,
    /// The fault that the request has met.
    pub fault: Option<Fault>,
}

impl Request {
    fn of(call: &Call) -> Request {
        let has = |parameter: &str| call.parameter(parameter).is_some();
        let kind = match call.method.as_str() {
            "GET" if call.path == CREDENTIALS_PATH => Kind::Credentials,
            "GET" if has("list-type") => Kind::List,
            "GET" if has("versions") => Kind::Versions,
            "GET" if has("lifecycle") => Kind::Lifecycle,
            "GET" if has("object-lock") => Kind::ObjectLock,
            "GET" | "PUT" if has("retention") => Kind::Retention,
            "PUT" => Kind::Put,
            "POST" => Kind::BulkDelete,
            "DELETE" => Kind::Delete,
            _ => Kind::Get,
        };
        let scope = call.header("authorization").and_then(|text| text.split_once("Credential="));
        let access_key = scope.and_then(|(_, scope)| scope.split('/').next());
        Request {
            kind,
            name: call.path.splitn(3, '/').nth(2).unwrap_or_default().to_owned(),
            access_key: access_key.unwrap_or_default().to_owned(),
            session_token: call.header("x-amz-security-token").map(str::to_owned),
            fault: None,
        }
    }
}

struct Injected {
    fault: Fault,
    applies: Box<dyn Fn(&Request) -> bool + Send>,
    is_once: bool,
}

#[derive(Default)]
struct State {
    bucket: Bucket,
    injected: Vec<Injected>,
    requests: Vec<Request>,
}

/// Dropping the server closes its port.
pub struct HostileS3 {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
    is_stopped: Arc<AtomicBool>,
}

impl HostileS3 {
    /// What a pod must present to get credentials.
    pub const POD_TOKEN: &str = "made-up-pod-token";

    /// Starts a server that behaves well, with an empty bucket that goes by any name.
    pub fn start() -> HostileS3 {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("it listens");
        let server = HostileS3 { address, state: Arc::default(), is_stopped: Arc::default() };
        let (state, is_stopped) = (server.state.clone(), server.is_stopped.clone());
        thread::spawn(move || {
            let incoming = listener.incoming().take_while(|_| !is_stopped.load(Ordering::SeqCst));
            for stream in incoming.flatten() {
                let state = state.clone();
                thread::spawn(move || serve(&state, &stream));
            }
        });
        server
    }

    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// The value for `AWS_CONTAINER_CREDENTIALS_FULL_URI`.
    pub fn credentials_uri(&self) -> String {
        self.endpoint() + CREDENTIALS_PATH
    }

    pub fn set(&self, change: impl FnOnce(&mut Settings)) {
        change(&mut locked(&self.state).bucket.settings);
    }

    /// Gives the fault to all chosen requests from now on. Of several faults, the oldest applies.
    pub fn fail(&self, fault: Fault, applies: impl Fn(&Request) -> bool + Send + 'static) {
        let injected = Injected { fault, applies: Box::new(applies), is_once: false };
        locked(&self.state).injected.push(injected);
    }

    /// Gives the fault only to the next chosen request.
    pub fn fail_once(&self, fault: Fault, applies: impl Fn(&Request) -> bool + Send + 'static) {
        let injected = Injected { fault, applies: Box::new(applies), is_once: true };
        locked(&self.state).injected.push(injected);
    }

    /// Ends all faults. The settings stay.
    pub fn heal(&self) {
        locked(&self.state).injected.clear();
    }

    /// Removes the current objects whose names contain `part`, without any announcement.
    pub fn expire(&self, part: &str) {
        locked(&self.state).bucket.expire(part);
    }

    /// The requests since the last call, oldest first.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut locked(&self.state).requests)
    }

    /// The names that contain `part`, once for each version that takes space.
    pub fn stored(&self, part: &str) -> Vec<String> {
        locked(&self.state).bucket.stored(part)
    }
}

impl Drop for HostileS3 {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::SeqCst);
        // Wakes the listening thread, unless a client's connection has just done so.
        let _ = TcpStream::connect(self.address);
    }
}

fn locked(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("no thread of the server has panicked")
}

fn serve(state: &Mutex<State>, mut stream: &TcpStream) {
    let Some(call) = Call::read(stream) else { return };
    let request = locked(state).admit(&call);
    let answer = || locked(state).answer(&request, &call);
    let reply = match request.fault {
        None | Some(Fault::CutBody) => answer(),
        Some(Fault::Error(status, code)) => Reply::error(status, code),
        Some(Fault::Proxy(status)) => {
            Reply::new(status, "<html><body><h1>No route to the service</h1></body></html>")
        }
        Some(Fault::Down) => return,
        Some(Fault::Hang) => {
            // The client ends the wait, by closing or resetting the connection.
            let _ = io::copy(&mut stream, &mut io::sink());
            return;
        }
        Some(Fault::DoneButFailed) => {
            answer();
            Reply::error(500, "InternalError")
        }
        Some(Fault::Forestalled) => {
            locked(state).bucket.put(&request.name, &vec![0; call.body.len()]);
            answer()
        }
    };
    // A client may leave before its answer.
    let _ = reply.send(stream, request.fault == Some(Fault::CutBody));
}

impl State {
    /// Chooses the request's fault, and records the request.
    fn admit(&mut self, call: &Call) -> Request {
        let mut request = Request::of(call);
        if let Some(at) = self.injected.iter().position(|injected| (injected.applies)(&request)) {
            request.fault = Some(self.injected[at].fault);
            if self.injected[at].is_once {
                self.injected.remove(at);
            }
        }
        self.requests.push(request.clone());
        request
    }

    fn answer(&mut self, request: &Request, call: &Call) -> Reply {
        let (bucket, name) = (&mut self.bucket, request.name.as_str());
        match request.kind {
            Kind::Put => bucket.put(name, &call.body),
            Kind::Get => bucket.get(name, call),
            Kind::List => bucket.list(call, false),
            Kind::Versions => bucket.list(call, true),
            Kind::BulkDelete => bucket.delete_all(&String::from_utf8_lossy(&call.body)),
            Kind::Delete if bucket.delete(name) => Reply::new(204, ""),
            Kind::Delete => Reply::error(403, "AccessDenied"),
            Kind::Lifecycle => bucket.lifecycle(),
            Kind::ObjectLock => bucket.object_lock(),
            Kind::Retention => bucket.retention(name, call),
            Kind::Credentials => credentials(bucket.settings.pod_access_key, call),
        }
    }
}

/// The credentials last a minute, which is so short that a client keeps asking for new ones.
fn credentials(access_key: &str, call: &Call) -> Reply {
    if call.header("authorization") != Some(HostileS3::POD_TOKEN) {
        return Reply::new(401, "the pod's token is wrong");
    }
    let expiration = process::run("date", &["-u", "-d", "1 minute", "+%FT%TZ"]);
    let credentials = json!({
        "AccessKeyId": access_key,
        "SecretAccessKey": "made-up-secret",
        "Token": format!("{access_key}-token"),
        "Expiration": expiration.trim(),
    });
    Reply::new(200, credentials.to_string())
}
