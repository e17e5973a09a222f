//! The CA and the certificates of a development cluster with TLS.

use std::time::Duration;

use ballast_secure::{Authority, CertificateError, Identity, Key, Order, Role};

use super::folder::{Description, Folder};
use crate::process::wall_ms;

const LIFETIME: Duration = Duration::from_hours(8760);

/// Renews them at every start, so none expires. Makes the CA if it is missing.
pub fn issue(folder: &Folder, cluster: &Description) -> Result<(), CertificateError> {
    let Some(admin) = &cluster.tls_dir else { return Ok(()) };
    let (ca, issued) = (folder.path().join("ca"), wall_ms() / 1000);
    if !ca.exists() {
        Authority::new(cluster.cluster, Key::generate()?, issued)?.write(&ca)?;
    }
    let authority = Authority::read(&ca)?;
    let node = |id| (Role::Node, format!("node-{id}"), folder.node_path(id).join("tls"));
    let nodes = cluster.nodes.iter().map(|member| node(member.id));
    for (role, name, out) in nodes.chain([(Role::Admin, "dev".to_owned(), admin.clone())]) {
        let identity = Identity::new(role, &name).expect("the names are plain");
        let order =
            Order { identity, addresses: vec!["127.0.0.1".to_owned()], issued, lifetime: LIFETIME };
        authority.issue(&order, &Key::generate()?)?.write(&out)?;
    }
    Ok(())
}
