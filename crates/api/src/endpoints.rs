//! The nodes that a client asks: those that it was given, and those that a file lists.
//!
//! A file is read for each call, so that a client outlives all the nodes that it began with.

use std::io::Read;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ballast_secure::{Certificates, Certified};
use thiserror::Error;
use tonic::transport::{Channel, Endpoint};

use crate::connector::Connector;

/// How long one node may take to accept a connection: a node that is up does so in milliseconds,
/// and the next node is waiting to be asked.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval of keep-alive pings while a request is outstanding.
const ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// The client abandons a node that leaves a ping unanswered this long. So a stopped or cut-off
/// process can't hold a request up, while a slow one is still waited for.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(4);

/// The port of an endpoint that names none: the one that the guide and the packages use.
pub const DEFAULT_PORT: u16 = 7431;

/// Largest accepted response, in bytes: the leases of a hundred thousand volumes. Volume lists are
/// paged.
pub(crate) const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Largest file of endpoints, in bytes: twice what a hundred nodes with the longest names need.
const FILE_BYTES_MAX: u64 = 64 << 10;

/// A list of endpoints that can't be used.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum EndpointError {
    /// The list is empty.
    #[error("no endpoint was given: give at least one, such as http://127.0.0.1:7431")]
    None,
    /// Not a URL of a node.
    #[error("endpoint {0:?} is not valid: use http://HOST:PORT")]
    Invalid(String),
    /// TLS is mutual, so it needs a certificate.
    #[error("endpoint {0:?} asks for TLS, which needs a certificate: give --tls-dir")]
    Tls(String),
    /// A file of endpoints, and why it can't be read.
    #[error("cannot read the endpoints from {0}: {1}")]
    File(String, String),
    /// The files that were given are empty.
    #[error("{0} lists no storage node. Add a storage node (on Kubernetes, by labelling a node)")]
    NoneListed(String),
}

/// What a client was given, and its connections.
pub(crate) struct Endpoints {
    given: Vec<String>,
    pub(crate) own: Option<Arc<Certificates>>,
    /// The nodes of the last call. One that stays listed keeps its connection, until the
    /// certificate is renewed.
    known: Mutex<Vec<Node>>,
}

/// One node, which is connected when it is first asked.
#[derive(Clone)]
pub(crate) struct Node {
    /// As it was written.
    pub(crate) endpoint: String,
    pub(crate) url: String,
    /// `HOST:PORT`, if it is asked in plain text there.
    pub(crate) address: Option<String>,
    pub(crate) channel: Channel,
    /// The certificate that was in use when the channel was made.
    certified: Option<Certified>,
}

impl Endpoints {
    pub(crate) fn new<S: AsRef<str>>(
        given: impl IntoIterator<Item = S>,
        own: Option<Arc<Certificates>>,
    ) -> Result<Self, EndpointError> {
        let given = given.into_iter().map(|endpoint| endpoint.as_ref().trim().to_owned());
        let given: Vec<String> = given.filter(|endpoint| !endpoint.is_empty()).collect();
        if given.is_empty() {
            return Err(EndpointError::None);
        }
        let endpoints = Self { given, own, known: Mutex::default() };
        match endpoints.nodes() {
            // The driver may start before any storage node does.
            Ok(_) | Err(EndpointError::NoneListed(_)) => Ok(endpoints),
            Err(error) => Err(error),
        }
    }

    /// The nodes as they are listed now: at least one.
    pub(crate) fn nodes(&self) -> Result<Vec<Node>, EndpointError> {
        let mut listed = Vec::new();
        for endpoint in &self.given {
            match endpoint.strip_prefix("file:").filter(|path| path.starts_with('/')) {
                Some(path) => listed.extend(listed_in(path)?),
                None => listed.push(endpoint.clone()),
            }
        }
        if listed.is_empty() {
            return Err(EndpointError::NoneListed(self.given.join(",")));
        }
        let mut known = self.known.lock().expect("nobody panics with it");
        // A node judges each call by the certificate that its connection was made with.
        let certified = self.own.as_ref().map(|certificates| certificates.own());
        known.retain(|node| node.certified == certified);
        let node = |endpoint: &String| match known.iter().find(|known| known.endpoint == *endpoint)
        {
            Some(node) => Ok(node.clone()),
            None => Node::new(endpoint, self.own.as_ref()),
        };
        *known = listed.iter().map(node).collect::<Result<_, _>>()?;
        Ok(known.clone())
    }

    /// Only the node with that endpoint, or else the one that is listed first.
    pub(crate) fn only(&self, endpoint: Option<&str>) -> Result<Self, EndpointError> {
        let node = self
            .nodes()?
            .into_iter()
            .find(|node| endpoint.is_none_or(|named| named == node.endpoint));
        let node = node.ok_or_else(|| EndpointError::NoneListed(self.given.join(",")))?;
        let own = self.own.clone();
        Ok(Self { given: vec![node.endpoint.clone()], own, known: Mutex::new(vec![node]) })
    }
}

/// The endpoints in a file, between commas or white space.
fn listed_in(path: &str) -> Result<Vec<String>, EndpointError> {
    let unreadable = |problem: String| EndpointError::File(path.to_owned(), problem);
    let mut text = String::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text))
        .map_err(|error| unreadable(error.to_string()))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(unreadable(format!("the file is larger than {FILE_BYTES_MAX} bytes")));
    }
    let words = text.trim_start_matches('\u{feff}').split(|c: char| c == ',' || c.is_whitespace());
    Ok(words.filter(|word| !word.is_empty()).map(str::to_owned).collect())
}

/// The user agent for the nodes' logs: the calling program, its user and its host.
fn asker() -> String {
    let program = std::env::args_os().next().unwrap_or_default();
    let program = Path::new(&program).file_name().unwrap_or_default();
    let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER")).unwrap_or_default();
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let version = env!("CARGO_PKG_VERSION");
    let text = format!("{}/{version} ({user}@{})", program.to_string_lossy(), host.trim());
    // A header may hold only printable ASCII.
    text.chars().filter(|letter| letter.is_ascii_graphic() || *letter == ' ').collect()
}

impl Node {
    fn new(written: &str, own: Option<&Arc<Certificates>>) -> Result<Self, EndpointError> {
        let invalid = || EndpointError::Invalid(written.to_owned());
        let path = written.strip_prefix("unix:").filter(|path| path.starts_with('/'));
        let mut url = match written.split_once("://") {
            _ if path.is_some() => "http://localhost".to_owned(),
            Some(("https", _)) if own.is_none() => return Err(EndpointError::Tls(written.into())),
            // tonic would do its own TLS for https.
            Some(("http" | "https", rest)) => format!("http://{rest}"),
            Some(_) => return Err(invalid()),
            None => format!("http://{written}"),
        };
        let bare = url.strip_suffix('/').unwrap_or(&url);
        if bare.contains("//") && (bare.ends_with(']') || bare.matches(':').count() == 1) {
            url = format!("{bare}:{DEFAULT_PORT}");
        }
        let endpoint = Endpoint::from_shared(url.clone()).map_err(|_| invalid())?;
        let is_node = endpoint.uri().port_u16().is_some_and(|port| port != 0)
            && endpoint.uri().host().is_some_and(|host| !host.is_empty())
            && endpoint.uri().path_and_query().is_none_or(|path| path == "/");
        if !is_node {
            return Err(invalid());
        }
        let address = endpoint.uri().authority().map_or_default(ToString::to_string);
        let endpoint = endpoint
            .user_agent(asker())
            .map_err(|_| invalid())?
            .connect_timeout(CONNECT_TIMEOUT)
            .http2_keep_alive_interval(ALIVE_INTERVAL)
            .keep_alive_timeout(ALIVE_TIMEOUT);
        let by = |connector: Connector| endpoint.connect_with_connector_lazy(connector);
        let (url, channel, address) = match (path, own) {
            (Some(path), _) => (written.to_owned(), by(Connector::Local(path.into())), None),
            (None, Some(own)) => {
                (format!("https://{address}"), by(Connector::Tls(address, own.clone())), None)
            }
            (None, None) => (url, endpoint.connect_lazy(), Some(address)),
        };
        let certified = own.map(|certificates| certificates.own());
        Ok(Self { endpoint: written.to_owned(), url, address, channel, certified })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[tokio::test]
    async fn a_file_is_read_anew_each_time() {
        let path = std::env::temp_dir().join(format!("ballast-endpoints-{}", std::process::id()));
        let given = [format!("file:{}", path.display())];
        assert!(matches!(Endpoints::new(&given, None), Err(EndpointError::File(..))));
        std::fs::write(&path, "").unwrap();
        let endpoints = Endpoints::new(&given, None).unwrap();
        let urls = |text: &str| {
            std::fs::write(&path, text).unwrap();
            Ok(Vec::from_iter(endpoints.nodes()?.into_iter().map(|node| node.url)).join(" "))
        };
        let found = ["\n", "a,http://b:1", "\u{feff}b:1\r\n[::1]\r\n", "a:x", &"a".repeat(70_000)];
        let [empty, first, second, wrong, huge] = found.map(urls);
        std::fs::remove_file(&path).unwrap();
        assert_eq!(empty, Err(EndpointError::NoneListed(given[0].clone())));
        assert_eq!(first.unwrap(), "http://a:7431 http://b:1");
        assert_eq!(second.unwrap(), "http://b:1 http://[::1]:7431");
        assert_eq!(wrong, Err(EndpointError::Invalid("a:x".into())));
        assert_matches!(huge, Err(EndpointError::File(..)));
    }
}
