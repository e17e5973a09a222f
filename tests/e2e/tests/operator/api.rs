//! A stand-in for Kubernetes' API: objects by their paths, with versions.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

#[derive(Clone)]
pub struct Api {
    pub url: String,
    objects: Arc<Mutex<BTreeMap<String, Value>>>,
}

impl Api {
    pub fn start() -> Api {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let api = Api { url, objects: Arc::default() };
        let served = api.clone();
        std::thread::spawn(move || listener.incoming().flatten().for_each(|it| served.serve(it)));
        api
    }

    pub fn get(&self, path: &str) -> Value {
        self.objects.lock().unwrap().get(path).cloned().unwrap_or_default()
    }

    pub fn below(&self, folder: &str) -> Vec<Value> {
        let objects = self.objects.lock().unwrap();
        objects.iter().filter(|it| it.0.starts_with(folder)).map(|it| it.1.clone()).collect()
    }

    pub fn put(&self, path: &str, mut object: Value) {
        let version = self.get(path)["metadata"]["resourceVersion"].as_u64().unwrap_or(0);
        object["metadata"]["resourceVersion"] = (version + 1).into();
        self.objects.lock().unwrap().insert(path.to_owned(), object);
    }

    pub fn delete(&self, path: &str) {
        self.objects.lock().unwrap().remove(path).unwrap();
    }

    fn serve(&self, stream: TcpStream) {
        let (mut stream, mut head) = (BufReader::new(stream), String::new());
        while stream.read_line(&mut head).unwrap() > 2 {}
        let length = head.lines().find_map(|it| it.strip_prefix("Content-Length: "));
        let mut body = vec![0; length.map_or(0, |it| it.parse().unwrap())];
        stream.read_exact(&mut body).unwrap();
        let words = Vec::from_iter(head.split(' '));
        let mut object: Value = serde_json::from_slice(&body).unwrap_or_default();
        // A pod's token is NAMESPACE:ACCOUNT@NODE here.
        let token = head.lines().find_map(|it| it.strip_prefix("Authorization: Bearer "));
        if let (Some((account, node)), "POST") = (token.unwrap().split_once('@'), words[0]) {
            object["metadata"]["name"] = format!("request-{}", self.below(words[1]).len()).into();
            object["spec"]["username"] = format!("system:serviceaccount:{account}").into();
            object["spec"]["extra"]["authentication.kubernetes.io/node-name"] = json!([node]);
        }
        let path = words[1].trim_end_matches("/approval").trim_end_matches("/status");
        let (status, answer) = self.answer(words[0], path, object);
        write!(stream.get_mut(), "HTTP/1.0 {status} -\r\n\r\n{answer}").unwrap();
    }

    fn answer(&self, method: &str, path: &str, object: Value) -> (u16, Value) {
        if let Some((folder, _selector)) = path.split_once('?') {
            return (200, json!({"items": self.below(folder)}));
        }
        let path = match method {
            "POST" => format!("{path}/{}", object["metadata"]["name"].as_str().unwrap()),
            _ => path.to_owned(),
        };
        let old = self.get(&path);
        let is_current =
            old["metadata"]["resourceVersion"] == object["metadata"]["resourceVersion"];
        match method {
            "GET" | "PUT" | "DELETE" if old.is_null() => return (404, json!({})),
            "GET" => {}
            "DELETE" => self.delete(&path),
            _ if is_current => self.put(&path, object),
            _ => return (409, json!({})),
        }
        (200, if method == "DELETE" { old } else { self.get(&path) })
    }
}
