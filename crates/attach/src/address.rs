//! The address of a server, as command lines and records spell it. Resolves no names.

use std::fmt;
use std::path::Path;

use ballast_block::limits::UNIX_PATH_BYTES_MAX;

/// What the text of a Unix socket's address begins with, before the path.
const UNIX: &str = "unix:";

/// A host and TCP port to connect to, or a Unix socket of this host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address(String);

impl Address {
    /// `HOST:PORT`.
    #[allow(clippy::result_unit_err, reason = "the caller has the words for it")]
    pub fn parse(text: &str) -> Result<Address, ()> {
        let (host, port) = text.rsplit_once(':').ok_or(())?;
        let port: u16 = port.parse().map_err(|_| ())?;
        let plain = |c: char| c.is_ascii_alphanumeric() || "[]:.-_%".contains(c);
        let valid = port != 0 && !host.is_empty() && host.chars().all(plain);
        if valid { Ok(Address(text.to_owned())) } else { Err(()) }
    }

    /// The Unix socket at `path`, which must be absolute and fit on one line of a record.
    pub fn of_socket(path: &str) -> Option<Address> {
        let fits = path.len() <= UNIX_PATH_BYTES_MAX && !path.contains(char::is_control);
        (path.starts_with('/') && fits).then(|| Address(format!("{UNIX}{path}")))
    }

    /// Reads back [`Address::as_str`] of either kind. Only for this host's own records: the cluster
    /// must not be able to name a socket here.
    pub fn parse_server(text: &str) -> Option<Address> {
        Address::parse(text).ok().or_else(|| Address::of_socket(text.strip_prefix(UNIX)?))
    }

    /// The path, if this is a Unix socket.
    pub fn socket(&self) -> Option<&Path> {
        // A TCP host may be named `unix`.
        self.0.strip_prefix(UNIX).map(Path::new).filter(|path| path.is_absolute())
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The machine that it names: all but the port.
    pub fn host(&self) -> &str {
        self.0.rsplit_once(':').map_or("", |(host, _)| host)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Parses a comma-separated list of addresses.
///
/// # Errors
/// The first entry that is not an address.
pub fn parse_addresses(text: &str) -> Result<Vec<Address>, String> {
    let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
    words.map(|word| Address::parse(word).map_err(|()| word.to_owned())).collect()
}

/// The list that [`parse_addresses`] reads.
pub fn join_addresses(addresses: &[Address]) -> String {
    Vec::from_iter(addresses.iter().map(Address::as_str)).join(",")
}

pub fn parse_address(text: &str) -> Result<Address, String> {
    Address::parse(text).map_err(|()| "use HOST:PORT".to_owned())
}

/// Parses the path of a storage node's Unix socket from a command line.
pub fn parse_socket(text: &str) -> Result<Address, String> {
    Address::of_socket(text)
        .ok_or_else(|| format!("use an absolute path of up to {UNIX_PATH_BYTES_MAX} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_a_path_that_the_kernel_and_a_record_can_hold() {
        let longest = format!("/{}", "s".repeat(UNIX_PATH_BYTES_MAX - 1));
        assert_eq!(parse_socket(&longest).unwrap().socket(), Some(longest.as_ref()));
        assert!(parse_socket(&format!("{longest}s")).is_err() && parse_socket("/a\nb").is_err());
        assert_eq!(parse_address("unix:10809").unwrap().socket(), None);
    }
}
