//! The configuration file's schema and parsing. `docs/reference/configuration.md` is the page for
//! users; a test here parses its example.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};

use ballast_block::ClusterId;
use serde::Deserialize;
use thiserror::Error;

use crate::address::{ListenAddress, TcpAddress};
use crate::keys::KeysTable;
use crate::limits::CONFIG_BYTES_MAX;
use crate::size::Size;

/// Support bundles hold its `Debug` output, so a field with a secret must hide its value.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ConfigFile {
    /// The cluster's id: a UUID, the same on all nodes.
    #[serde(with = "cluster_id")]
    pub cluster: ClusterId,
    /// This node, as in `nodes`.
    pub node: Option<u32>,
    /// The pool, where the node has one: a disk, partition or file.
    pub pool: Option<PathBuf>,
    pub pools: Option<Vec<PathBuf>>,
    /// All nodes of the cluster, unless the file has `join`.
    #[serde(default)]
    pub nodes: Vec<NodeEntry>,
    /// Where any nodes of the cluster listen for peers.
    pub join: Option<Vec<TcpAddress>>,
    /// With `join`: this node's name, if not the host's.
    pub name: Option<String>,
    /// With `join`: where the others reach this node.
    pub address: Option<TcpAddress>,
    /// With `join`: the pools, and how to make them.
    #[serde(default)]
    pub disks: Vec<DiskEntry>,
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The highest feature level that the cluster may rise to.
    pub level_max: Option<u32>,
    /// The class of this node's disks, in place of what Linux says.
    pub disk_class: Option<String>,
    pub tls: Option<TlsTable>,
    /// The node is meant to have no certificate.
    #[serde(default)]
    pub insecure: bool,
    /// Pools may be formatted in memory, where they do not outlast the machine's next start.
    #[serde(default)]
    pub volatile: bool,
    #[serde(default)]
    pub keys: KeysTable,
    #[serde(default)]
    pub listen: Listen,
    #[serde(default)]
    pub log: Log,
    #[serde(default)]
    pub raft: RaftTimes,
    #[serde(default)]
    pub volumes: Volumes,
    #[serde(default)]
    pub moves: Moves,
    #[serde(default)]
    pub memory: Memory,
}

/// A cluster's id as text.
pub mod cluster_id {
    use ballast_block::ClusterId;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ClusterId, D::Error> {
        let text = String::deserialize(deserializer)?;
        let parsed = uuid::Uuid::try_parse(&text);
        parsed.map(ClusterId).map_err(|_| {
            serde::de::Error::custom(format!("{text:?} is not a UUID: generate one with uuidgen"))
        })
    }

    pub fn serialize<S: Serializer>(id: &ClusterId, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// Its number, from 1.
    pub id: u32,
    pub name: String,
    /// Where the others reach it.
    pub peer: TcpAddress,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DiskEntry {
    /// A disk, partition or file that exists.
    pub path: Option<PathBuf>,
    /// A pattern for the names of disks, of which the node finds its own.
    #[serde(rename = "match")]
    pub pattern: Option<String>,
    /// A directory that gets a pool file.
    pub directory: Option<PathBuf>,
    /// The size of that file.
    pub size: Option<Size>,
    /// Whether a node that joins formats it, if it is empty.
    #[serde(default)]
    pub format: bool,
    /// The class of this disk, in place of `disk_class`.
    pub class: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsTable {
    pub dir: PathBuf,
    /// The folder of the cluster's CA, with which the node signs certificates.
    pub ca: Option<PathBuf>,
    /// Whether plain text is refused, whatever the cluster's rules allow.
    pub require: bool,
    /// The networks whose hosts need no TLS.
    pub plain_hosts: Vec<String>,
    /// What other hosts need.
    pub hosts: HostsNeed,
}

/// What a host's connection must be where TLS is required.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum HostsNeed {
    /// The connection has TLS.
    Encrypted,
    /// The connection has TLS, or is NVMe with DH-HMAC-CHAP.
    Authenticated,
}

impl Default for TlsTable {
    fn default() -> Self {
        let (dir, hosts) = ("/etc/ballast/tls".into(), HostsNeed::Encrypted);
        Self { dir, ca: None, require: true, plain_hosts: Vec::new(), hosts }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Listen {
    /// For peers, if different from the address they connect to.
    pub peer: Option<TcpAddress>,
    #[serde(default)]
    pub nbd: Vec<ListenAddress>,
    pub nvme: Option<TcpAddress>,
    pub grpc: Option<TcpAddress>,
    /// For administration by root: a Unix socket, or none if it is empty.
    pub local: Option<PathBuf>,
    pub metrics: Option<TcpAddress>,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Log {
    pub format: LogFormat,
    pub level: String,
}

impl Default for Log {
    fn default() -> Self {
        Self { format: LogFormat::Text, level: "info".into() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    #[serde(alias = "TEXT")]
    Text,
    #[serde(alias = "JSON")]
    Json,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RaftTimes {
    /// Between heartbeats of an idle leader.
    pub heartbeat_ms: Option<u64>,
    /// Least time without a leader before a follower campaigns.
    pub election_min_ms: Option<u64>,
    /// The upper bound on that time; also the length of the leader's lease.
    pub election_max_ms: Option<u64>,
}

/// When replicas move unasked, and how fast. A time of 0 means never.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Moves {
    /// How long a node is silent before its replicas are rebuilt elsewhere.
    pub repair_after_seconds: Option<u32>,
    /// How long after the last new node or label replicas are spread.
    pub spread_after_seconds: Option<u32>,
    /// Most bytes a second for each pool.
    pub rate: Option<Size>,
    /// Least bytes a second, however much that slows hosts.
    pub least_rate: Option<Size>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Volumes {
    /// Whether a volume's leader moves to the node that serves its writer.
    pub leader_follows_writer: bool,
    pub leases: Leases,
    pub reads: ReadPolicy,
    /// Log kept per volume for followers that lag.
    pub retention: Option<Size>,
    /// Seconds that a write which adds blocks waits for a full pool; none:
    /// `limits::NO_SPACE_SECONDS_MAX`.
    pub no_space_seconds: Option<u64>,
    /// Days in which everything is read once; none: `limits::SCRUB_DAYS`.
    pub scrub_days: Option<u64>,
    /// The limit on provisioned volume size, in percent of pool capacity; `None` for no limit.
    pub overcommit_percent: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Leases {
    #[default]
    Required,
    /// Any client may use a volume that has no lease. For development.
    Optional,
}

/// How a leader confirms its leadership before serving a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReadPolicy {
    /// The leader lease for a sole writer on the leader's node; a majority for all other clients.
    #[default]
    Auto,
    /// The leader lease, timed by the leader's clock.
    Lease,
    /// A majority that is asked each time.
    ReadIndex,
}

impl Default for Volumes {
    fn default() -> Self {
        let (leases, reads) = (Leases::Required, ReadPolicy::default());
        Self {
            leader_follows_writer: true,
            leases,
            reads,
            retention: None,
            no_space_seconds: None,
            scrub_days: None,
            overcommit_percent: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Memory {
    /// Whether the process is kept from being paged out.
    pub lock: bool,
    /// Total memory for client requests; defaults to `limits::REQUEST_MEMORY_BYTES`.
    pub requests: Option<Size>,
    /// Memory of each pool for blocks that hosts have read; defaults to `limits::READ_CACHE_BYTES`.
    pub read_cache: Option<Size>,
}

impl Default for Memory {
    fn default() -> Self {
        Self { lock: true, requests: None, read_cache: None }
    }
}

#[derive(Debug, Error)]
pub enum ConfigError {
    #[error("cannot read configuration {}: {problem}", path.display())]
    Unreadable { path: PathBuf, problem: std::io::Error },
    #[error("configuration {} is larger than {}: is it the right file?", .0.display(), Size(CONFIG_BYTES_MAX))]
    TooLarge(PathBuf),
    #[error("configuration {} is not UTF-8 in line {line}: save it as UTF-8", path.display())]
    Encoding { path: PathBuf, line: usize },
    #[error("configuration {} is not valid: {}", path.display(), advised(problem, *hint))]
    Malformed {
        path: PathBuf,
        problem: Box<toml::de::Error>,
        /// What to write instead, for mistakes that are common.
        hint: Option<&'static str>,
    },
    #[error("configuration: {setting} {problem}")]
    Setting { setting: &'static str, problem: String },
}

impl ConfigFile {
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        Self::parse(&Self::read_text(path)?, path)
    }

    pub fn read_text(path: &Path) -> Result<String, ConfigError> {
        let mut bytes = Vec::new();
        // A device or a pipe does not tell its size.
        std::fs::File::open(path)
            .and_then(|file| file.take(CONFIG_BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|problem| ConfigError::Unreadable { path: path.to_owned(), problem })?;
        if bytes.len() as u64 > CONFIG_BYTES_MAX {
            return Err(ConfigError::TooLarge(path.to_owned()));
        }
        let text = str::from_utf8(&bytes).map_err(|error| ConfigError::Encoding {
            path: path.to_owned(),
            line: bytes[..error.valid_up_to()].split(|&byte| byte == b'\n').count(),
        })?;
        Ok(text.to_owned())
    }

    /// `path` is only for messages.
    pub fn parse(text: &str, path: &Path) -> Result<Self, ConfigError> {
        toml::from_str(text).map_err(|problem| ConfigError::Malformed {
            path: path.to_owned(),
            hint: hint(text, &problem),
            problem: Box::new(problem),
        })
    }
}

/// Characters of a line that a message repeats.
const SHOWN_CHARS: usize = 300;

/// The keys that belong to no table.
const TOP_KEYS: [&str; 11] = [
    "cluster",
    "join",
    "name",
    "address",
    "node",
    "pool",
    "pools",
    "level_max",
    "disk_class",
    "insecure",
    "volatile",
];

/// The parser's message, with the hint in the place of its own advice.
fn advised(error: &toml::de::Error, hint: Option<&str>) -> String {
    let whole = error.to_string().replace(error.message(), hint.unwrap_or(error.message()));
    whole.lines().flat_map(|line| line.chars().take(SHOWN_CHARS).chain(['\n'])).collect()
}

/// The remedy for the line that `error` points at, if that has a common mistake for which the
/// parser's message would mislead.
fn hint(text: &str, error: &toml::de::Error) -> Option<&'static str> {
    let start = text.get(..error.span()?.start)?.rfind('\n').map_or(0, |at| at + 1);
    let line = text[start..].split(['\n', '#']).next()?;
    let (key, value) = line.split_once('=')?;
    let value = value.trim().to_lowercase();
    let switches = ["yes", "no", "on", "off", "true", "false"];
    let is_about_value = error.span()?.start > start + key.len();
    Some(match key.trim() {
        _ if line.contains('\u{a0}') => "this line has a no-break space: use plain spaces",
        key if TOP_KEYS.contains(&key) && error.message().starts_with("unknown field") => {
            "this is a top-level key: put it above the first line in [brackets]"
        }
        _ if !is_about_value => return None,
        _ if value.contains(['“', '”', '„', '‘', '’']) => "use straight quotes: \"...\"",
        "lock" | "require" | "insecure" | "volatile" | "leader_follows_writer"
            if switches.contains(&value.trim_matches('"')) =>
        {
            "write true or false, without quotes"
        }
        "nvme" if !value.starts_with('"') => "write one address in quotes: \"HOST:4420\"",
        "nbd" | "plain_hosts" | "pools" | "join" if !value.starts_with('[') => {
            "write a list, even for a single value: [\"...\"]"
        }
        "node" => "write this node's id from [[nodes]], as a number without quotes",
        "id" | "level_max" => "write a whole number, without quotes",
        key if key.ends_with("_days") => "write a whole number of days, without quotes or unit",
        key if key.ends_with("_seconds") => {
            "write a whole number of seconds, without quotes or unit"
        }
        key if key.ends_with("_ms") => {
            "write a whole number of milliseconds, without quotes or unit"
        }
        key if key.ends_with("_percent") => {
            "write a whole number of percent, without quotes or sign"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn a_malformed_file_is_named_before_its_problem() {
        let problem = Box::new(toml::from_str::<toml::Table>("=").unwrap_err());
        let error = ConfigError::Malformed { path: "a.toml".into(), problem, hint: None };
        assert!(error.to_string().starts_with("configuration a.toml is not valid: "), "{error}");
    }

    /// The page for users, with the golden example.
    const PAGE: &str = include_str!("../../docs/reference/configuration.md");

    fn example() -> String {
        let (_, rest) = PAGE.split_once("```toml\n").expect("there is an example");
        rest.split_once("```").expect("it ends").0.to_owned()
    }

    /// The settings of a file, or the message that rejects it.
    fn check(text: &str) -> Result<Settings, String> {
        let file = toml::from_str(text).map_err(|error| error.to_string())?;
        Settings::check(file).map_err(|error| error.to_string())
    }

    #[test]
    fn the_socket_flag_adds_a_listener_unless_the_file_has_it() {
        for (path, listeners) in [("/run/other.sock", 3), ("/run/ballast/nbd.sock", 2)] {
            let mut file: ConfigFile = toml::from_str(&example()).unwrap();
            let nbd_socket = Some(path.into());
            let flags = crate::cli::Overrides { nbd_socket, ..Default::default() };
            crate::settings::apply(&mut file, &flags);
            assert_eq!(file.listen.nbd.len(), listeners);
            assert_eq!(file.listen.nbd[listeners - 1].0.to_string(), format!("unix:{path}"));
        }
    }

    #[test]
    fn the_documented_example_is_read_as_it_says() {
        let file: ConfigFile = toml::from_str(&example()).unwrap();
        assert_eq!(file.node, Some(1));
        assert_eq!(file.listen.nbd.len(), 2);
        assert_eq!(file.listen.nbd[1].0.to_string(), "unix:/run/ballast/nbd.sock");
        assert_eq!(file.log, Log { format: LogFormat::Json, level: "info".into() });
        assert_eq!(file.volumes.retention, Some(Size(256 << 20)));
        assert_eq!(file.nodes.iter().map(|node| node.id).collect::<Vec<_>>(), [1, 2, 3]);
        // The defaults that the page names are the ones that apply.
        let settings = Settings::check(file).unwrap();
        let minimal = example().split("[listen]").next().unwrap().to_owned()
            + "\n[[nodes]]"
            + example().split_once("\n[[nodes]]").unwrap().1;
        let plain = check(&minimal).unwrap();
        assert_eq!(plain.file.memory.lock, settings.file.memory.lock);
        let (plain, settings) = (plain.first(), settings.first());
        assert_eq!(plain.raft, settings.raft);
        assert_eq!(plain.retention_bytes, settings.retention_bytes);
        assert_eq!(plain.leader_follows_writer, settings.leader_follows_writer);
        assert_eq!((plain.patience, plain.move_rate), (settings.patience, settings.move_rate));
        assert_eq!(plain.move_rate_min, settings.move_rate_min);
        assert_eq!(plain.leases, settings.leases);
        assert_eq!(plain.no_space_patience, settings.no_space_patience);
        assert_eq!(plain.request_memory, settings.request_memory);
        assert_eq!(plain.read_cache, settings.read_cache);
        assert_eq!(plain.level_max, settings.level_max);
        assert!(plain.scrub_period.is_some() && plain.scrub_period == settings.scrub_period);
    }

    #[test]
    fn each_pool_gets_its_own_shard() {
        let pool = "pool = \"/dev/disk/by-id/nvme-example_0001\"";
        let several = example().replacen(pool, "pools = [\"/dev/zero\", \"/dev/null\"]", 1);
        for (text, pools) in [
            (example(), &["/dev/disk/by-id/nvme-example_0001"][..]),
            (several, &["/dev/zero", "/dev/null"]),
        ] {
            let settings = check(&text).unwrap();
            assert!(
                settings
                    .configs()
                    .map(|shard| shard.pool.clone())
                    .eq(pools.iter().map(PathBuf::from))
            );
        }
    }

    #[test]
    fn unknown_keys_are_errors_in_every_table() {
        let example = example();
        let tables = [
            "",
            "[listen]\n",
            "[tls]\n",
            "[log]\n",
            "[raft]\n",
            "[volumes]\n",
            "[memory]\n",
            "[[nodes]]\n",
        ];
        for table in tables {
            let wrong = match table {
                "" => format!("surprise = 1\n{example}"),
                _ => example.replacen(table, &format!("{table}surprise = 1\n"), 1),
            };
            let error = toml::from_str::<ConfigFile>(&wrong).unwrap_err().to_string();
            assert!(error.contains("surprise"), "{table}: {error}");
        }
    }

    #[test]
    fn invalid_settings_are_refused_by_name() {
        const POOL: &str = "pool = \"/dev/disk/by-id/nvme-example_0001\"";
        let example = example();
        let many = format!("pools = {:?}", (0..17).map(|n| n.to_string()).collect::<Vec<_>>());
        for (from, to, names) in [
            ("node = 1", "node = 9", "node is 9"),
            ("node = 1", "node = -1", "-1"),
            ("level_max = 6", "level_max = 5", "level_max is 5, but this release needs at least"),
            ("0f2b5c3e-7a4d", "x", "UUID"),
            (POOL, "pool = \"\"", "pool"),
            (POOL, "", "pool is missing"),
            (POOL, "pools = []", "pools is empty"),
            (POOL, "pools = [\"a\", \"\"]", "pools is empty"),
            (POOL, "pools = [\"/dev/null\", \"/dev/../dev/null\"]", "/dev/../dev/null twice"),
            (POOL, "pools = [\"/dev/none\", \"/dev/./none\"]", "/dev/./none twice"),
            (POOL, "pool = \"a\"\npools = [\"a\", \"b\"]", "both"),
            (POOL, &many, "17 entries"),
            ("id = 2", "id = 1", "twice"),
            ("id = 2", "id = 0", "0"),
            ("name = \"beta\"", "name = \"alpha\"", "twice"),
            ("peer = \"10.0.0.2:7430\"", "peer = \"10.0.0.1:7430\"", "twice"),
            ("peer = \"10.0.0.2:7430\"", "peer = \"0.0.0.0:7430\"", "connect"),
            ("peer = \"10.0.0.2:7430\"", "peer = \"beta:0\"", "connect"),
            ("peer = \"10.0.0.2:7430\"", "peer = \"10.0.0.2\"", "write HOST:PORT"),
            ("unix:/run/ballast/nbd.sock", "unix:", "path"),
            ("unix:/run/ballast/nbd.sock", "nowhere", "nowhere"),
            ("format = \"json\"", "format = \"xml\"", "xml"),
            ("level = \"info\"", "level = \"loud\"", "loud"),
            ("heartbeat_ms = 150", "heartbeat_ms = 500", "election_min_ms"),
            ("election_max_ms = 700", "election_max_ms = 400", "election_max_ms"),
            ("retention = \"256MiB\"", "retention = \"1KiB\"", "retention"),
            ("retention = \"256MiB\"", "retention = \"much\"", "much"),
            ("no_space_seconds = 240", "no_space_seconds = 241", "0 to 240"),
            ("overcommit_percent = 1000", "overcommit_percent = 0", "is 0: use 1 to"),
            ("name = \"alpha\"", "name = \"Alpha_1\"", "lowercase"),
            ("requests = \"256MiB\"", "requests = \"31MiB\"", "use 32MiB to 64GiB"),
            ("requests = \"256MiB\"", "requests = 0", "is 0 bytes: use 32MiB to 64GiB"),
            ("requests = \"256MiB\"", "requests = \"65GiB\"", "use 32MiB to 64GiB"),
            ("requests = \"256MiB\"", "requests = \"8388608TiB\"", "use 32MiB to 64GiB"),
            ("read_cache = \"64MiB\"", "read_cache = \"2TiB\"", "use 0 to 1TiB"),
            ("requests = \"256MiB\"", "requests = -1", "a size such as"),
            ("requests = \"256MiB\"", "requests = \"all\"", "all"),
        ] {
            assert!(example.contains(from), "{from}");
            let error = check(&example.replacen(from, to, 1)).unwrap_err();
            assert!(error.contains(names), "{to}: {error}");
        }
        let settings = check(&example).unwrap();
        assert!(settings.check_machine(256 << 20).is_ok());
        let error = settings.check_machine(255 << 20).unwrap_err().to_string();
        assert!(
            error.contains("memory.requests is 256MiB, and this machine has 255MiB"),
            "{error}"
        );
        let error = check(example.split_once("\n[[nodes]]").unwrap().0).unwrap_err();
        assert!(error.contains("join is missing"), "{error}");
    }

    #[test]
    fn common_mistakes_get_their_remedy() {
        let of = |text: &str| hint(text, &toml::from_str::<ConfigFile>(text).unwrap_err());
        for (text, remedy) in [
            ("[memory]\nlock = yes # always", "true or false"),
            ("[memory]\r\nlock = \"True\"\r\n", "true or false"),
            ("node\u{a0}= 1", "no-break"),
            ("pool = “/dev/sdb”", "straight"),
            ("[listen]\nnbd = \"10.0.0.1:10809\"", "list"),
            ("[listen]\nnvme = 4420", "HOST:4420"),
            ("node = \"alpha\"", "[[nodes]]"),
            ("[volumes]\nscrub_days = \"28d\"", "number of days"),
            ("[volumes]\nno_space_seconds = 1.5", "number of seconds"),
            ("[raft]\nheartbeat_ms = 150ms", "number of milliseconds"),
            ("[volumes]\novercommit_percent = \"150%\"", "number of percent"),
            ("[[nodes]]\nid = 1\nlevel_max = 1", "above the first"),
            ("[listen]\nnode = 1", "above the first"),
        ] {
            assert!(of(text).is_some_and(|hint| hint.contains(remedy)), "{text}");
        }
        for other in ["[listen]\nnose = 1", "node = 1", "node = 1\nnode = 2"] {
            assert_eq!(of(other), None, "{other}");
        }
    }
}
