//! The configuration that `join` and `init` write: a new file from the flags, or the existing file
//! with a `[tls]` table and all its other lines.

use std::io::{self, IsTerminal};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use ballast_block::ClusterId;
use ballast_env::network::Address;
use ballast_secure::Folder;
use clap::ValueEnum;
use nix::net::if_::InterfaceFlags;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, table, value};

use crate::address::{host_of, resolve};
use crate::cli::{CONFIG_FILE, Overrides, SetupArguments};
use crate::config::ConfigFile;
use crate::disk::folder_of;
use crate::error::DaemonError;
use crate::joining;
use crate::settings::{Settings, apply, real_path, source_towards};

const PEER_PORT: u16 = 7430;
const GRPC_PORT: u16 = ballast_api::DEFAULT_PORT;
const METRICS_PORT: u16 = 7432;
const NVME_PORT: u16 = 4420;
const NBD_PORT: u16 = 10809;

/// The CA's folder, beside the configuration.
const CA_FOLDER: &str = "ca";

pub struct Draft<'a> {
    arguments: &'a SetupArguments,
    /// The file that there was.
    pub old: Option<ConfigFile>,
    document: DocumentMut,
    /// Keeps a second command on this machine waiting.
    _lock: Folder,
}

fn usage<T>(problem: impl Into<String>) -> Result<T, DaemonError> {
    Err(DaemonError::Usage(problem.into()))
}

fn list(texts: impl IntoIterator<Item = impl ToString>) -> Item {
    value(Array::from_iter(texts.into_iter().map(|text| text.to_string())))
}

impl<'a> Draft<'a> {
    /// Checks the flags, and reads the configuration if there is one.
    pub fn open(arguments: &'a SetupArguments) -> Result<Self, DaemonError> {
        let SetupArguments { config, overrides, .. } = arguments;
        if overrides.node.is_some() || !overrides.pool.is_empty() {
            return usage("--node and --pool do not apply here: use --name and --disk");
        }
        if config != Path::new(CONFIG_FILE) && !arguments.no_start {
            return usage(format!(
                "the systemd unit reads {CONFIG_FILE}: with another --config, add --no-start"
            ));
        }
        let _lock = Folder::lock(&config.with_file_name(".setup"))?;
        let text = config.exists().then(|| ConfigFile::read_text(config)).transpose()?;
        let old = text.as_ref().map(|text| ConfigFile::parse(text, config)).transpose()?;
        if let Some(old) = &old {
            let mut with_flags = old.clone();
            apply(&mut with_flags, overrides);
            if with_flags != *old {
                return usage(format!(
                    "{} exists, and differs from the flags: edit that file, or omit the flags",
                    config.display()
                ));
            }
        }
        let document = text.map_or_default(|text| text.parse().expect("it was parsed as TOML"));
        Ok(Self { arguments, old, document, _lock })
    }

    pub fn is_new(&self) -> bool {
        self.old.is_none()
    }

    /// Completes the configuration for a node of `cluster`. Without --address, a new node takes the
    /// local address that reaches one of `others`.
    pub fn complete(&mut self, cluster: ClusterId, others: &[Address]) -> Result<(), DaemonError> {
        let path = &self.arguments.config;
        match &self.old {
            Some(old) if old.cluster != cluster => {
                return usage(format!(
                    "{} configures a node of cluster {}, not of cluster {cluster}. If that node is \
                     not needed, move {} away",
                    path.display(),
                    old.cluster,
                    folder_of(path).display()
                ));
            }
            Some(_) => {}
            None => self.describe_new_node(cluster, others)?,
        }
        if !self.document.contains_key("tls") {
            self.document.remove("insecure");
            self.document["tls"] = table();
            self.document["tls"]["dir"] = value("tls");
            if path != Path::new(CONFIG_FILE) {
                self.document["listen"].or_insert(table())["local"].or_insert(value("admin.sock"));
            }
        }
        self.document["tls"]["ca"].or_insert(value(CA_FOLDER));
        let had_no_tls = self.old.as_ref().is_some_and(|old| old.tls.is_none());
        // Only a node that has served without TLS has peers and hosts that still need plain text.
        if had_no_tls && joining::disks::any_owner(&self.settings()?).is_some() {
            self.document["tls"]["require"] = value(false);
            eprintln!(
                "ballastd: warning: this node admits callers without a certificate until the \
                 cluster requires TLS (docs/guide/joining.md)"
            );
        }
        Ok(())
    }

    fn describe_new_node(
        &mut self,
        cluster: ClusterId,
        others: &[Address],
    ) -> Result<(), DaemonError> {
        let (flags, disks) = (&self.arguments.overrides, disks(self.arguments)?);
        let address = match &flags.address {
            Some(given) => given.0.clone(),
            None => Address::Tcp(SocketAddr::new(own_ip(others)?, PEER_PORT)),
        };
        let Some(host) = host_of(&address) else {
            return usage("--address must be an address that the other nodes can connect to");
        };
        let is_loopback = |address| {
            resolve(address).is_ok_and(|all| all.iter().all(|one| one.ip().is_loopback()))
        };
        if is_loopback(&address) && !others.iter().all(is_loopback) && flags.peer_listen.is_none() {
            return usage(format!("other nodes cannot reach {address}: give another --address"));
        }
        let file = &mut self.document;
        file["cluster"] = value(cluster.to_string());
        flags.name.iter().for_each(|name| file["name"] = value(name));
        file["address"] = value(address.to_string());
        file["join"] = list([&address]);
        file["disks"] = Item::ArrayOfTables(disks);
        file["listen"] = Item::Table(listeners(flags, &host));
        for (key, text) in &flags.label {
            file["labels"].or_insert(table())[key] = value(text);
        }
        let format = flags.log_format.and_then(|format| format.to_possible_value());
        let format = format.as_ref().map(|format| format.get_name());
        for (key, text) in [("level", flags.log_level.as_deref()), ("format", format)] {
            text.iter().for_each(|&text| file["log"].or_insert(table())[key] = value(text));
        }
        Ok(())
    }

    /// Fixes the name of a new node, so that a later change of the host's name does no harm.
    pub fn set_name(&mut self, name: &str) {
        if self.is_new() {
            self.document["name"] = value(name);
        }
    }

    pub fn set_peers(&mut self, peers: &[String]) {
        if self.is_new() {
            self.document["join"] = list(peers);
        }
    }

    /// Adds to what the node allows hosts without TLS.
    pub fn allow_hosts(&mut self, plain_hosts: &[String], takes_secrets: bool) {
        if !plain_hosts.is_empty() {
            self.document["tls"]["plain_hosts"].or_insert(list(plain_hosts));
        }
        if takes_secrets {
            self.document["tls"]["hosts"].or_insert(value("authenticated"));
        }
    }

    pub fn settings(&self) -> Result<Settings, DaemonError> {
        let path = &self.arguments.config;
        let file = ConfigFile::parse(&self.document.to_string(), path)?;
        let mut settings = Settings::at(file, path, &Overrides::default())?;
        joining::find_disks(&mut settings)?;
        joining::identify(&mut settings);
        let is_configured = |disk: &PathBuf| {
            settings.configs().any(|config| real_path(&config.pool) == real_path(disk))
        };
        match self.arguments.disk.iter().find(|disk| !is_configured(disk)) {
            Some(disk) => usage(format!(
                "{} exists and does not name {}: edit that file, or omit --disk",
                path.display(),
                disk.display()
            )),
            None => Ok(settings),
        }
    }

    pub fn write(&self) -> Result<(), DaemonError> {
        // Through a link, as an editor would.
        let (path, text) = (real_path(&self.arguments.config), self.document.to_string());
        if std::fs::read_to_string(&path).is_ok_and(|old| old == text) {
            return Ok(());
        }
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Ok(Folder::lock(folder_of(&path))?.write(&name, text.as_bytes())?)
    }
}

fn absolute(path: &Path) -> Result<Item, DaemonError> {
    let found = std::path::absolute(path).map_err(DaemonError::file("find", path))?;
    found.to_str().map_or_else(|| usage(format!("{path:?} is not UTF-8")), |text| Ok(value(text)))
}

/// Never with `format = true`, so that no later start formats anything.
fn disks(arguments: &SetupArguments) -> Result<ArrayOfTables, DaemonError> {
    let mut all = ArrayOfTables::new();
    for disk in &arguments.disk {
        all.push(Table::from_iter([("path", absolute(&stable_name(disk))?)]));
    }
    if let Some((directory, size)) = arguments.directory.as_ref().zip(arguments.size) {
        all.push(Table::from_iter([
            ("directory", absolute(directory)?),
            ("size", value(size.to_string())),
        ]));
    }
    if all.is_empty() {
        usage("give --disk DISK, or --directory DIR with --size SIZE")
    } else {
        Ok(all)
    }
}

/// The disk's name in /dev/disk/by-id if it has one, because Linux may number disks anew at a boot.
fn stable_name(disk: &Path) -> PathBuf {
    let names = std::fs::read_dir("/dev/disk/by-id").into_iter().flatten().flatten();
    let names = names.map(|entry| entry.path()).filter(|name| real_path(name) == real_path(disk));
    names.min_by_key(|name| (name != disk, name.clone())).unwrap_or_else(|| disk.to_owned())
}

fn listeners(flags: &Overrides, host: &str) -> Table {
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let or = |given: &Option<crate::address::TcpAddress>, host: &str, port| {
        value(given.as_ref().map_or(format!("{host}:{port}"), |given| given.0.to_string()))
    };
    let mut nbd = Vec::from_iter(flags.nbd_listen.iter().map(|address| address.0.to_string()));
    nbd.extend(nbd.is_empty().then(|| format!("{host}:{NBD_PORT}")));
    nbd.extend(flags.nbd_socket.iter().map(|path| format!("unix:{}", real_path(path).display())));
    let mut all = Table::from_iter([
        ("nbd", list(nbd)),
        ("nvme", or(&flags.nvme_listen, &host, NVME_PORT)),
        ("grpc", or(&flags.grpc_listen, &host, GRPC_PORT)),
        // Metrics have no TLS.
        ("metrics", or(&flags.metrics_listen, "127.0.0.1", METRICS_PORT)),
    ]);
    all.extend(flags.peer_listen.iter().map(|address| ("peer", value(address.0.to_string()))));
    all
}

/// The local address that reaches one of `others`, or without those the machine's only address.
fn own_ip(others: &[Address]) -> Result<IpAddr, DaemonError> {
    let mut found = Vec::new();
    if others.is_empty() {
        let all = nix::ifaddrs::getifaddrs().map_err(io::Error::from);
        let all = all.map_err(DaemonError::system("list this machine's addresses"))?;
        for address in all
            .filter(|each| each.flags.contains(InterfaceFlags::IFF_UP))
            .filter_map(|each| each.address)
        {
            found.extend(address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip())));
            let v6 = address.as_sockaddr_in6().map(|v6| v6.ip());
            found.extend(v6.filter(|v6| !v6.is_unicast_link_local()).map(IpAddr::V6));
        }
        found.retain(|ip| !ip.is_loopback());
    } else {
        let mut sources = others.iter().flat_map(resolve).flatten().filter_map(source_towards);
        found.extend(sources.next().map(|source| source.ip()));
    }
    let all = Vec::from_iter(found.iter().map(IpAddr::to_string)).join(", ");
    let remedy = format!("give the one that other nodes reach, as --address HOST:{PEER_PORT}");
    match found[..] {
        [only] => Ok(only),
        [] => usage(format!("this machine has no suitable address or route: {remedy}")),
        _ if io::stdin().is_terminal() => {
            eprint!("At which address do the other nodes reach this machine ({all})? ");
            let typed = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
            typed.trim().parse().or_else(|_| usage(format!("{typed:?} is not an IP address")))
        }
        _ => usage(format!("this machine has several addresses ({all}): {remedy}")),
    }
}
