//! A node with `tls.ca`, which has the key of its cluster's CA: signs and renews its own two
//! certificates, follows a replacement of the CA, and remembers its peers.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ballast_api::enrolment::{CLIENT_FOLDER, ENDPOINTS_FILE};
use ballast_block::NodeId;
use ballast_control::Node;
use ballast_node::cluster::nodes::{is_leaving, is_removed};
use ballast_node::cluster::security::{Distrust, Rules};
use ballast_node::security::{Security, Signer};
use ballast_secure::at_rest::read_key_folder;
use ballast_secure::limits::REREAD_SECONDS;
use ballast_secure::{
    AUDIT, Authority, CertificateError, Files, Folder, Identity, Key, NVME_KEY, Order, Role, Trust,
};

use crate::address::host_of;
use crate::config::HostsNeed;
use crate::disk::folder_of;
use crate::process::wall_ms;
use crate::settings::{PEERS_FILE, Settings};
use crate::shard::Shard;

/// How often the node looks for a new CA, and at the cluster's state.
const POLL: Duration = Duration::from_secs(1);

/// In the node's certificate folder: the key for its first certificate from a new CA.
const NEXT_KEY: &str = "next-key.pem";

#[derive(Clone)]
pub struct OwnCa {
    /// The folders of the CA and of the node's certificate.
    ca: PathBuf,
    tls: PathBuf,
    /// The folder of the key `nvme`, if new nodes need that key.
    nvme_keys: Option<PathBuf>,
    name: String,
    /// The names and addresses at which hosts reach the node.
    addresses: Vec<String>,
}

/// What the files depend on in the cluster's state.
#[derive(Clone, Default, PartialEq)]
struct Seen {
    rules: Rules,
    peers: Vec<String>,
    is_removed: bool,
}

impl OwnCa {
    pub fn of(settings: &Settings) -> Option<Self> {
        let (table, first) = (settings.file.tls.as_ref()?, settings.first());
        let own = first.own().expect("the settings are checked");
        let listeners = first.nbd_listen.iter().chain(&first.grpc_listen);
        let mut addresses =
            Vec::from_iter(listeners.chain([&own.peer_address]).filter_map(host_of));
        addresses.sort();
        addresses.dedup();
        let takes_secrets = table.hosts == HostsNeed::Authenticated;
        let nvme_keys = takes_secrets.then(|| settings.file.keys.dir.clone());
        let (ca, tls, name) = (table.ca.clone()?, table.dir.clone(), own.name.clone());
        Some(Self { ca, tls, nvme_keys, name, addresses })
    }

    fn beside(&self, name: &str) -> PathBuf {
        self.ca.with_file_name(name)
    }

    /// The node's certificate folder. Its lock orders the writes of the node and of commands.
    pub fn lock(&self) -> Result<Folder, CertificateError> {
        Folder::lock(&self.tls)
    }

    pub fn authority(&self) -> Result<Option<Authority>, CertificateError> {
        self.ca.exists().then(|| Authority::read(&self.ca)).transpose()
    }

    /// The node's certificate, if it has one that works.
    pub fn files(&self) -> Option<Files> {
        Files::read(&self.tls).ok().filter(|files| files.certified().is_ok())
    }

    /// Whether the node has ever been in a cluster, or enrolled in one.
    pub fn has_peers(&self) -> bool {
        self.beside(PEERS_FILE).exists()
    }

    pub fn write_peers(&self, peers: &[String]) -> Result<(), CertificateError> {
        let text = String::from_iter(peers.iter().map(|peer| format!("{peer}\n")));
        Folder::lock(folder_of(&self.ca))?.write(PEERS_FILE, text.as_bytes())
    }

    /// Takes a CA, trusts the CAs of `trust` too, and uses a certificate for `key` from now on.
    pub fn switch_to(
        &self,
        authority: &Authority,
        trust: &Trust,
        key: &Key,
    ) -> Result<(), CertificateError> {
        let lock = self.install(authority)?;
        lock.remove(NEXT_KEY)?;
        let (mut files, mut trust) =
            (authority.issue(&self.order(Role::Node)?, key)?, trust.clone());
        trust.add(&authority.trust());
        files.trust = trust.pem();
        files.overwrite(&self.tls)?;
        drop(lock);
        self.renew(&Rules::default(), false).map(drop)
    }

    /// Takes a CA, and keeps the node's certificate until the cluster drops that certificate's CA.
    /// The node then switches to `next_key`, because its present key may have been stolen too.
    pub fn prepare(
        &self,
        authority: &Authority,
        next_key: Option<&Key>,
    ) -> Result<(), CertificateError> {
        let lock = self.install(authority)?;
        next_key.map(|key| lock.write(NEXT_KEY, &key.pem())).transpose()?;
        drop(lock);
        self.renew(&Rules::default(), false).map(drop)
    }

    fn install(&self, authority: &Authority) -> Result<Folder, CertificateError> {
        let (lock, own) = (self.lock()?, self.authority().ok().flatten());
        if own.is_none_or(|own| own.fingerprint() != authority.fingerprint()) {
            authority.install(&self.ca)?;
        }
        Ok(lock)
    }

    fn order(&self, role: Role) -> Result<Order, CertificateError> {
        let (identity, addresses) = match role {
            Role::Node => (Identity::new(role, &self.name)?, self.addresses.clone()),
            _ => (Identity::admin_of_node(&self.name)?, Vec::new()),
        };
        Ok(Order { addresses, ..Order::renewable(identity, wall_ms() / 1000) })
    }

    /// Signs what is due, and returns the CA if that can sign. At a start the node's certificate is
    /// always due, because the node may have a new address.
    fn renew(&self, rules: &Rules, is_start: bool) -> Result<Option<Authority>, CertificateError> {
        let lock = self.lock()?;
        let distrusts =
            |ca: ballast_secure::Fingerprint, degree| rules.distrusts(&ca.to_string(), degree);
        let usable = |authority: &Authority| !distrusts(authority.fingerprint(), Distrust::Retired);
        let Some(authority) = self.authority()?.filter(usable) else { return Ok(None) };
        let node = Files::read(&self.tls)?;
        let switches = !node.certified().is_ok_and(|own| !distrusts(own.issuer, Distrust::Retired));
        let next_key = lock.read(NEXT_KEY)?.filter(|_| switches);
        let key_text = next_key.clone().unwrap_or_else(|| node.key().to_vec().into());
        let (key, mut trust) = (Key::from_pem(&key_text)?, Trust::from_pem(&node.trust)?);
        trust.add(&authority.trust());
        trust.remove(|ca| distrusts(ca, Distrust::Dropped));
        let client = self.beside(CLIENT_FOLDER);
        // A folder from `ballastctl login` stays as it is.
        let client = (!client.join(ENDPOINTS_FILE).exists()).then_some((Role::Admin, &client));
        for (role, folder) in [(Role::Node, &self.tls)].into_iter().chain(client) {
            let (order, old) = (self.order(role)?, Files::read(folder).ok());
            let chain = old.as_ref().map_or_default(|old| old.chain.clone());
            let mut new = Files::new(trust.pem(), chain, key_text.clone());
            let is_due = match new.certified() {
                Ok(own) if own.issuer != authority.fingerprint() => {
                    distrusts(own.issuer, Distrust::Retired)
                }
                Ok(own) => {
                    is_start
                        || own.identity != order.identity
                        || own.wants_renewal_at(wall_ms() / 1000)
                }
                Err(_) => true,
            };
            if is_due {
                new.chain = authority.issue(&order, &key)?.chain;
                tracing::info!(target: AUDIT, identity = %order.identity, "signed a certificate");
            }
            if old.as_ref() != Some(&new) {
                new.overwrite(folder)?;
            }
        }
        next_key.map(|_| lock.remove(NEXT_KEY)).transpose()?;
        Ok(Some(authority))
    }

    /// Before the node reads its certificate. A failure leaves the node with the files that it has.
    pub fn renew_at_start(&self) {
        if let Err(error) = self.renew(&Rules::default(), true) {
            tracing::warn!(%error, "cannot renew this node's certificate");
        }
    }

    fn update(
        &self,
        seen: &Seen,
        before: &Seen,
        security: &Security,
    ) -> Result<(), CertificateError> {
        if seen.is_removed && self.ca.exists() {
            Authority::delete(&self.ca)?;
            tracing::info!(target: AUDIT, "deleted the CA's key, because this node is removed");
        }
        let nvme_keys = self.nvme_keys.as_deref().map_or_default(nvme_key_files);
        let authority = self.renew(&seen.rules, false)?;
        security.set_signer(authority.map(|authority| Signer { authority, nvme_keys }));
        security.certificates().map(|own| own.reread_at(wall_ms() / 1000));
        if (seen.peers != before.peers || !self.has_peers()) && !seen.peers.is_empty() {
            self.write_peers(&seen.peers)?;
        }
        Ok(())
    }

    /// Keeps the files and the signer up to date until the process ends.
    pub async fn follow(self, shard: Shard, node: impl Fn() -> NodeId, security: Arc<Security>) {
        let (mut seen, mut done, mut told) = (Seen::default(), (Seen::default(), None), None);
        for round in (0..REREAD_SECONDS).cycle() {
            let id = node();
            let asked = tokio::time::timeout(POLL, shard.ask(async move |node| look(&node, id)));
            if let Ok(Ok(newer)) = asked.await {
                seen = newer;
            }
            let (own, seen, before, security) =
                (self.clone(), seen.clone(), done.clone(), security.clone());
            // The disk of the files may hang.
            let updated = tokio::task::spawn_blocking(move || {
                let now = (seen, fs::metadata(&own.ca).ok().map(|folder| folder.ino()));
                let is_due = now != before || round == 0;
                is_due.then(|| own.update(&now.0, &before.0, &security)).transpose().map(|_| now)
            });
            match updated.await.expect("a panic ends the process") {
                Ok(now) => (done, told) = (now, None),
                Err(error) if told.as_ref() == Some(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot update the files of tls.ca and tls.dir");
                    told = Some(error);
                }
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

fn look(node: &Node, id: NodeId) -> Seen {
    let state = node.control().state();
    let rules = Rules { distrusted: state.security().distrusted.clone(), ..Rules::default() };
    let peers = state.nodes().map(|node| node.peer_address.clone()).collect();
    // A removal cannot be called off, and the node may never hear of its end.
    Seen { rules, peers, is_removed: is_leaving(&state, id) || is_removed(&state, id) }
}

/// The node reports a key file that it cannot read by itself.
fn nvme_key_files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = read_key_folder(folder).unwrap_or_default().into_iter().flatten();
    let read = |file: ballast_secure::at_rest::KeyFile| {
        Some((format!("{}.{}", file.name, file.version), fs::read(&file.path).ok()?))
    };
    files.filter(|file| file.name == NVME_KEY).filter_map(read).collect()
}
