//! The wrapping key of a development cluster. Its nodes share one folder.

use std::os::unix::fs::symlink;

use ballast_block::key::DEFAULT_KEY;
use ballast_secure::at_rest::write_new_key;

use super::folder::{Description, Folder};
use crate::error::DaemonError;

/// Makes the folder and the nodes' links to it, as far as they are missing.
pub fn share(folder: &Folder, cluster: &Description) -> Result<(), DaemonError> {
    let keys = folder.path().join("keys");
    if !keys.exists() {
        write_new_key(&keys, DEFAULT_KEY).map_err(|error| DaemonError::Dev(error.to_string()))?;
    }
    let links = cluster.nodes.iter().map(|node| folder.node_path(node.id).join("keys"));
    for link in links.filter(|link| link.symlink_metadata().is_err()) {
        symlink("../keys", &link).map_err(DaemonError::file("make", &link))?;
    }
    Ok(())
}
