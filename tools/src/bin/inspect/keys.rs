//! The wrapping keys of an export.

use std::path::Path;
use std::sync::Arc;

use ballast_secure::at_rest::{KeyFile, KeyText, Keyring, read_key_folder};
use ballast_volume::offline::OfflineVolume;

const BY_VAULT: &str = "Vault has encrypted it, so decrypt it first (docs/guide/security.md)";

/// The keys in `folder`. Fails unless they include that of `volume`, if it has one.
pub fn for_export(folder: Option<&Path>, volume: &OfflineVolume) -> Result<Arc<Keyring>, String> {
    if let Some(folder) = folder.filter(|folder| !folder.is_dir()) {
        return Err(format!(
            "{folder:?} is no folder: give --keys the one that has the keys' files"
        ));
    }
    let files = folder.map(read_key_folder).transpose().map_err(|error| error.to_string())?;
    let read = |file: KeyFile| file.key(&KeyText::read(&file.path)?, |_| Err(BY_VAULT.to_owned()));
    let (ring, mut keys, mut problems) = (Keyring::default(), Vec::new(), Vec::new());
    for file in files.into_iter().flatten() {
        match file.and_then(read) {
            Ok(key) => keys.push(Arc::new(key)),
            Err(error) => problems.push(format!("\n{error}")),
        }
    }
    ring.set(keys, Vec::new());
    match volume.keys.wrapper().filter(|key| ring.find(key).is_none()) {
        None => Ok(Arc::new(ring)),
        Some(key) => Err(format!(
            "volume {:?} is encrypted: give --keys with a folder that has the key {key} with the \
             fingerprint {:016x}{}",
            volume.name,
            key.fingerprint,
            problems.concat()
        )),
    }
}
