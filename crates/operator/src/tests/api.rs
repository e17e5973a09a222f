//! A mock of Kubernetes' API: objects by their paths, with versions and watches. The end-to-end
//! tests of the operator use this file too.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

/// While an object is stored at this path, watches are forbidden.
pub const OLD_ROLE: &str = "/old-role";

#[derive(Clone)]
pub struct Api {
    pub url: String,
    store: Arc<Mutex<Store>>,
}

#[derive(Default)]
struct Store {
    objects: BTreeMap<String, Value>,
    /// Every event with its object's path. A version is the number of events so far.
    history: Vec<(String, Value)>,
    /// The open watches, each with the prefix of its paths.
    watches: Vec<(String, TcpStream)>,
}

impl Api {
    pub fn start() -> Api {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let api = Api { url, store: Arc::default() };
        let served = api.clone();
        // A client may hang up at any time.
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|stream| drop(served.serve(stream)))
        });
        api
    }

    pub fn get(&self, path: &str) -> Value {
        self.store.lock().unwrap().get(path)
    }

    pub fn below(&self, prefix: &str) -> Vec<Value> {
        self.store.lock().unwrap().below(prefix)
    }

    pub fn put(&self, path: &str, object: Value) {
        self.store.lock().unwrap().change(path, "MODIFIED", object);
    }

    pub fn delete(&self, path: &str) {
        let object = self.get(path);
        assert!(!object.is_null(), "{path}");
        self.store.lock().unwrap().change(path, "DELETED", object);
    }

    fn serve(&self, stream: TcpStream) -> io::Result<()> {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head)? > 2 {}
        let header = |name| head.lines().find_map(|line| line.strip_prefix(name));
        let mut body = vec![0; header("content-length: ").map_or(0, |text| text.parse().unwrap())];
        stream.read_exact(&mut body)?;
        let [method, target, ..] = Vec::from_iter(head.split(' '))[..] else { return Ok(()) };
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let path = path.trim_end_matches("/approval").trim_end_matches("/status");
        let (mut stream, mut store) = (stream.into_inner(), self.store.lock().unwrap());
        let mut object: Value = serde_json::from_slice(&body).unwrap_or_default();
        // A pod's token is NAMESPACE:ACCOUNT@NODE here.
        let token = header("authorization: Bearer ").unwrap();
        if let (Some((account, node)), "POST") = (token.split_once('@'), method) {
            object["metadata"]["name"] = format!("request-{}", store.below(path).len()).into();
            object["spec"]["username"] = format!("system:serviceaccount:{account}").into();
            object["spec"]["extra"]["authentication.kubernetes.io/node-name"] = json!([node]);
        }
        let (status, answer) = match (method, query.contains("watch=true")) {
            (_, true) if store.get(OLD_ROLE).is_null() => return store.watch(path, query, stream),
            (_, true) => (403, json!({"code": 403, "reason": "Forbidden"})),
            ("GET", _) if !query.is_empty() => {
                let metadata = json!({"resourceVersion": store.history.len().to_string()});
                (200, json!({"metadata": metadata, "items": store.below(path)}))
            }
            _ => store.answer(method, path, object),
        };
        write!(stream, "HTTP/1.0 {status} -\r\n\r\n{answer}")
    }
}

impl Store {
    fn get(&self, path: &str) -> Value {
        self.objects.get(path).cloned().unwrap_or_default()
    }

    fn below(&self, prefix: &str) -> Vec<Value> {
        let found = self.objects.iter().filter(|(path, _)| path.starts_with(prefix));
        found.map(|(_, object)| object.clone()).collect()
    }

    fn change(&mut self, path: &str, kind: &str, mut object: Value) -> Value {
        object["metadata"]["resourceVersion"] = (self.history.len() + 1).to_string().into();
        match kind {
            "DELETED" => self.objects.remove(path),
            _ => self.objects.insert(path.to_owned(), object.clone()),
        };
        let event = json!({"type": kind, "object": object});
        self.watches.retain_mut(|(prefix, stream)| {
            !is_watched(path, prefix) || writeln!(stream, "{event}").is_ok()
        });
        self.history.push((path.to_owned(), event));
        object
    }

    fn watch(&mut self, path: &str, query: &str, mut stream: TcpStream) -> io::Result<()> {
        let parameter = |name| query.split('&').find_map(|part| part.strip_prefix(name));
        let name = parameter("fieldSelector=metadata.name%3D").unwrap_or_default();
        let prefix = format!("{path}/{name}");
        let version: usize = parameter("resourceVersion=").unwrap().parse().unwrap();
        write!(stream, "HTTP/1.0 200 -\r\n\r\n")?;
        let mut missed =
            self.history[version..].iter().filter(|(path, _)| is_watched(path, &prefix));
        missed.try_for_each(|(_, event)| writeln!(stream, "{event}"))?;
        self.watches.push((prefix, stream));
        Ok(())
    }

    fn answer(&mut self, method: &str, path: &str, object: Value) -> (u16, Value) {
        let path = match method {
            "POST" => format!("{path}/{}", object["metadata"]["name"].as_str().unwrap()),
            _ => path.to_owned(),
        };
        let old = self.get(&path);
        let is_current =
            old["metadata"]["resourceVersion"] == object["metadata"]["resourceVersion"];
        match method {
            "GET" | "PUT" | "DELETE" if old.is_null() => (404, json!({})),
            "GET" => (200, old),
            "DELETE" => (200, self.change(&path, "DELETED", old)),
            _ if is_current => (200, self.change(&path, "MODIFIED", object)),
            _ => (409, json!({})),
        }
    }
}

/// A watch is of a whole collection, or of one object.
fn is_watched(path: &str, prefix: &str) -> bool {
    path == prefix || prefix.ends_with('/') && path.starts_with(prefix)
}
