//! The folder of a development cluster.
//!
//! `dev.json` describes the cluster to programs and marks the folder as ours. It is only replaced
//! atomically, under `dev.lock`. Each node has a folder with its configuration, its pool, its log,
//! and a lock that its process holds.

use std::fs::{self, File};
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ballast_block::key::DEFAULT_KEY;
use ballast_block::limits::UNIX_PATH_BYTES_MAX;
use ballast_block::{ClusterId, ShardId};
use ballast_secure::at_rest::write_new_key;
use ballast_secure::{Authority, CertificateError, Identity, Key, Order, Role};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::ports;
use crate::cli::Overrides;
use crate::disk::Medium;
use crate::error::DaemonError;
use crate::pool::{self, Making};
use crate::process::wall_ms;
use crate::settings::{Disk, Settings};
use crate::size::Size;

/// `dev.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Description {
    #[serde(with = "crate::config::cluster_id")]
    pub cluster: ClusterId,
    /// Pools of each node; left out where it is 1.
    #[serde(skip_serializing_if = "is_one", default = "one")]
    pub pools_per_node: u32,
    /// The folder of an administrator's certificate, if the cluster has TLS.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub tls_dir: Option<PathBuf>,
    pub nodes: Vec<NodeDescription>,
    /// Its volumes, as far as `ballastd dev` knows.
    #[serde(default)]
    pub volumes: Vec<VolumeDescription>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeDescription {
    pub id: u32,
    /// Its process: the last one that was started, whether or not it still runs; none after the
    /// cluster was stopped.
    pub pid: Option<u32>,
    /// Its NBD URL, to which `/` and a volume name are appended.
    pub nbd: String,
    /// Its Unix socket for NBD, as a URL that needs `VOLUME` replaced.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub nbd_unix: Option<String>,
    /// Where NVMe/TCP hosts connect. A cluster made by an older version has none.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub nvme: Option<SocketAddr>,
    pub grpc: String,
    pub metrics: String,
    /// Where the other nodes connect.
    pub peer: SocketAddr,
    /// The id of its first pool, once created. A recorded pool is never created again.
    #[serde(skip_serializing_if = "Option::is_none", default)]
    pub pool: Option<String>,
    /// The ids of its other pools created so far.
    #[serde(skip_serializing_if = "Vec::is_empty", default)]
    pub further_pools: Vec<String>,
}

impl NodeDescription {
    fn pools_made(&self) -> u32 {
        u32::from(self.pool.is_some()) + self.further_pools.len() as u32
    }

    fn note_pool(&mut self, id: String) {
        match self.pool {
            None => self.pool = Some(id),
            Some(_) => self.further_pools.push(id),
        }
    }
}

fn one() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for it")]
fn is_one(number: &u32) -> bool {
    *number == 1
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VolumeDescription {
    pub name: String,
    pub size_bytes: u64,
    /// Where the first node serves it.
    pub nbd: String,
}

/// A lock that is held until it is dropped.
pub type Held = Flock<File>;

#[derive(Clone, Debug)]
pub struct Folder {
    pub path: PathBuf,
}

pub fn random_bytes<const N: usize>() -> Result<[u8; N], DaemonError> {
    use std::io::Read;
    let mut bytes = [0; N];
    let path = Path::new("/dev/urandom");
    let read = File::open(path).and_then(|mut file| file.read_exact(&mut bytes));
    read.map_err(DaemonError::file("read", path))?;
    Ok(bytes)
}

impl Folder {
    /// The cluster in `path`; `None` if there is nothing at all, and an error for anything else.
    pub fn find(path: &Path) -> Result<Option<Self>, DaemonError> {
        let entries = match fs::read_dir(path) {
            Ok(entries) => entries,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(DaemonError::file("read folder", path)(error)),
        };
        let path = path.canonicalize().map_err(DaemonError::file("find", path))?;
        let folder = Self { path };
        if folder.json().exists() {
            folder.read()?;
            return Ok(Some(folder));
        }
        // A first start that was interrupted leaves locks only.
        let foreign = entries.flatten().find(|entry| !is_lock(&entry.file_name()));
        match foreign {
            None => Ok(None),
            Some(entry) => Err(DaemonError::Dev(format!(
                "{} is not empty and is not a `ballastd dev` directory (it holds {:?} and no \
                 dev.json). Use a new or empty directory",
                folder.path.display(),
                entry.file_name()
            ))),
        }
    }

    /// Begins a new cluster. [`Folder::complete`] does the rest.
    pub fn create(path: &Path, nodes: u32, pools: u32, tls: bool) -> Result<Self, DaemonError> {
        let cluster = ClusterId::from_random(random_bytes()?);
        fs::create_dir_all(path).map_err(DaemonError::file("make folder", path))?;
        let path = path.canonicalize().map_err(DaemonError::file("find", path))?;
        let folder = Self { path };
        let _lock = folder.lock_json()?;
        if folder.json().exists() {
            return Ok(folder);
        }
        let ports = ports::pick(nodes as usize * 5)?;
        let nodes = (1..=nodes).zip(ports.as_chunks::<5>().0).map(|(id, ports)| {
            let socket = folder.node_path(id).join("nbd.sock");
            let fits = socket.as_os_str().len() <= UNIX_PATH_BYTES_MAX;
            let url = || format!("nbd+unix:///VOLUME?socket={}", socket.display());
            NodeDescription {
                id,
                pid: None,
                nbd: format!("nbd://{}", ports[0]),
                nbd_unix: fits.then(url),
                nvme: Some(ports[4]),
                grpc: format!("http://{}", ports[1]),
                metrics: format!("http://{}/metrics", ports[2]),
                peer: ports[3],
                pool: None,
                further_pools: Vec::new(),
            }
        });
        let (nodes, volumes) = (nodes.collect(), Vec::new());
        let tls_dir = tls.then(|| folder.path.join("admin"));
        let description = Description { cluster, pools_per_node: pools, tls_dir, nodes, volumes };
        folder.write(&description)?;
        Ok(folder)
    }

    /// Makes whatever of a new cluster is not there yet: configurations, then pools. A pool that
    /// was made once is never made again.
    pub fn complete(&self, pool_size: Size) -> Result<(), DaemonError> {
        let description = self.read()?;
        issue_certificates(self, &description)
            .map_err(|error| DaemonError::Dev(error.to_string()))?;
        for node in &description.nodes {
            let folder = self.node_path(node.id);
            fs::create_dir_all(&folder).map_err(DaemonError::file("make folder", &folder))?;
            let config = self.config_path(node.id);
            if !config.exists() {
                let text = super::node::config_text(&description, node, Medium::of(&folder));
                replace(&config, text.as_bytes())?;
            }
        }
        share_key(self, &description)?;
        for node in &description.nodes {
            for shard in node.pools_made()..description.pools_per_node {
                let pool = self.make_pool(node.id, ShardId(shard), pool_size)?;
                self.change(|description| {
                    if let Some(known) = description.nodes.iter_mut().find(|n| n.id == node.id) {
                        known.note_pool(pool.clone());
                    }
                })?;
            }
        }
        Ok(())
    }

    fn make_pool(&self, id: u32, shard: ShardId, size: Size) -> Result<String, DaemonError> {
        let disks = self.settings(id)?.disks;
        let Disk { config, .. } = disks.get(shard.0 as usize).ok_or_else(|| {
            let file = self.config_path(id);
            DaemonError::Dev(format!("{} names no pool for {shard}", file.display()))
        })?;
        if config.pool.exists() {
            // The pool was created but not recorded, so it was never used.
            return Ok("made before".to_owned());
        }
        let making = Making { create: Some(size.0), ..Making::default() };
        Ok(pool::format_new_file(config, shard, making)?.to_string())
    }

    pub fn settings(&self, id: u32) -> Result<Settings, DaemonError> {
        Ok(Settings::load(&self.config_path(id), &Overrides::default())?)
    }

    pub fn node_path(&self, id: u32) -> PathBuf {
        self.path.join(format!("node-{id}"))
    }

    /// A node's log file, used when `ballastd dev` starts the node.
    pub fn log_path(&self, id: u32) -> PathBuf {
        self.node_path(id).join("log")
    }

    fn config_path(&self, id: u32) -> PathBuf {
        self.node_path(id).join("config.toml")
    }

    fn json(&self) -> PathBuf {
        self.path.join("dev.json")
    }

    pub fn read(&self) -> Result<Description, DaemonError> {
        let path = self.json();
        let text = fs::read_to_string(&path).map_err(DaemonError::file("read", &path))?;
        serde_json::from_str(&text)
            .map_err(|error| DaemonError::Dev(format!("cannot parse {}: {error}", path.display())))
    }

    pub fn change(&self, change: impl FnOnce(&mut Description)) -> Result<(), DaemonError> {
        let _lock = self.lock_json()?;
        let mut description = self.read()?;
        change(&mut description);
        self.write(&description)
    }

    fn write(&self, description: &Description) -> Result<(), DaemonError> {
        let mut text = serde_json::to_string_pretty(description).expect("plain data");
        text.push('\n');
        replace(&self.json(), text.as_bytes())
    }

    fn lock_json(&self) -> Result<Held, DaemonError> {
        let path = self.path.join("dev.lock");
        let file = lock_file(&path)?;
        Flock::lock(file, FlockArg::LockExclusive)
            .map_err(|(_, errno)| DaemonError::file("lock", &path)(errno.into()))
    }

    /// Takes the lock of the process that runs the whole cluster.
    pub fn lock_cluster(&self) -> Result<Held, DaemonError> {
        let held = try_lock(&self.path.join("cluster.lock"))?;
        held.ok_or_else(|| {
            let path = self.path.display();
            DaemonError::Dev(format!(
                "{path} is in use by another `ballastd dev`. Stop that process first"
            ))
        })
    }

    /// Takes the lock of a node's process; `None` if the node is already running.
    pub fn lock_node(&self, id: u32) -> Result<Option<Held>, DaemonError> {
        try_lock(&self.node_path(id).join("lock"))
    }
}

fn is_lock(name: &std::ffi::OsStr) -> bool {
    name == "dev.lock" || name == "cluster.lock"
}

fn lock_file(path: &Path) -> Result<File, DaemonError> {
    let opened = File::options().create(true).truncate(false).write(true).open(path);
    opened.map_err(DaemonError::file("open", path))
}

fn try_lock(path: &Path) -> Result<Option<Held>, DaemonError> {
    match Flock::lock(lock_file(path)?, FlockArg::LockExclusiveNonblock) {
        Ok(held) => Ok(Some(held)),
        Err((_, Errno::EWOULDBLOCK)) => Ok(None),
        Err((_, errno)) => Err(DaemonError::file("lock", path)(errno.into())),
    }
}

/// Replaces a file whole: readers see the old text or the new one, also after a power loss.
fn replace(path: &Path, text: &[u8]) -> Result<(), DaemonError> {
    let draft = path.with_extension("draft");
    let write = || -> std::io::Result<()> {
        let mut file = File::create(&draft)?;
        file.write_all(text)?;
        file.sync_all()?;
        fs::rename(&draft, path)
    };
    write().map_err(DaemonError::file("write", path))
}

const CERTIFICATE_LIFETIME: Duration = Duration::from_hours(8760);

/// Renews all certificates at every start, so none expires. Makes the CA if it is missing.
fn issue_certificates(folder: &Folder, cluster: &Description) -> Result<(), CertificateError> {
    let Some(admin) = &cluster.tls_dir else { return Ok(()) };
    let (ca, issued) = (folder.path.join("ca"), wall_ms() / 1000);
    if !ca.exists() {
        Authority::new(cluster.cluster, Key::generate()?, issued)?.write(&ca)?;
    }
    let authority = Authority::read(&ca)?;
    let node = |id| (Role::Node, format!("node-{id}"), folder.node_path(id).join("tls"));
    let nodes = cluster.nodes.iter().map(|member| node(member.id));
    for (role, name, out) in nodes.chain([(Role::Admin, "dev".to_owned(), admin.clone())]) {
        let identity = Identity::new(role, &name).expect("the names are plain");
        let addresses = vec!["127.0.0.1".to_owned()];
        let order = Order { addresses, ..Order::new(identity, issued, CERTIFICATE_LIFETIME) };
        authority.issue(&order, &Key::generate()?)?.write(&out)?;
    }
    Ok(())
}

/// Makes the wrapping key's directory and the nodes' links to it, where they are missing.
fn share_key(folder: &Folder, cluster: &Description) -> Result<(), DaemonError> {
    let keys = folder.path.join("keys");
    if !keys.exists() {
        write_new_key(&keys, DEFAULT_KEY).map_err(|error| DaemonError::Dev(error.to_string()))?;
    }
    let links = cluster.nodes.iter().map(|node| folder.node_path(node.id).join("keys"));
    for link in links.filter(|link| link.symlink_metadata().is_err()) {
        symlink("../keys", &link).map_err(DaemonError::file("make", &link))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_empty_folder_is_taken() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("cluster");
        assert!(Folder::find(&path).unwrap().is_none());
        fs::create_dir_all(&path).unwrap();
        assert!(Folder::find(&path).unwrap().is_none());
        fs::write(path.join("letter"), "dear").unwrap();
        assert!(Folder::find(&path).unwrap_err().to_string().contains("letter"));
        fs::remove_file(path.join("letter")).unwrap();
        let made = Folder::create(&path, 3, 1, false).unwrap();
        let found = Folder::find(&path).unwrap().unwrap().read().unwrap();
        assert_eq!(found.cluster, made.read().unwrap().cluster);
        let first = made.lock_cluster().unwrap();
        assert!(made.lock_cluster().unwrap_err().to_string().contains("in use"));
        drop(first);
        made.change(|description| description.nodes[1].pid = Some(7)).unwrap();
        assert_eq!(made.read().unwrap().nodes[1].pid, Some(7));
    }
}
