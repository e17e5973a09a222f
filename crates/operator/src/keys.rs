//! The Secret with the wrapping keys. No I/O but for drawing a key.
//!
//! It is made once, and its keys are never changed or removed here.

use std::fs::File;
use std::io::{self, Read};

use ballast_api::v1 as api;
use ballast_kubernetes::list;
use serde_json::{Value, json};

/// Its name.
pub const SECRET: &str = "ballast-keys";

/// Keeps it from going with its namespace while it may be the only copy of a key.
const FINALIZER: &str = "ballast.storage/key-not-saved";

/// The Secret with a new default key.
pub fn new_secret() -> io::Result<Value> {
    let mut key = [0; 32];
    File::open("/dev/urandom")?.read_exact(&mut key)?;
    let hex = key.map(|byte| format!("{byte:02x}")).concat();
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": SECRET},
        "stringData": {"default.1": hex},
    }))
}

/// The Secret with or without the finalizer, as `keys` call for; `None` if it stays as it is.
pub fn guarded(secret: &Value, keys: &[api::Key]) -> Option<Value> {
    // A node that is behind may know of no key, so only a confirmed copy takes the finalizer away.
    let is_needed = keys.iter().filter(|key| key.in_use).map(|key| !key.saved).max()?;
    let finalizers = || list(&secret["metadata"]["finalizers"]);
    if finalizers().any(|finalizer| finalizer == FINALIZER) == is_needed {
        return None;
    }
    let others = finalizers().filter(|finalizer| *finalizer != FINALIZER).cloned();
    let mut changed = secret.clone();
    changed["metadata"]["finalizers"] = others.chain(is_needed.then(|| FINALIZER.into())).collect();
    Some(changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_is_held_from_a_keys_first_use_until_all_have_a_copy() {
        let key = |in_use, saved| api::Key { in_use, saved, ..Default::default() };
        let secret = json!({"metadata": {"finalizers": ["other"]}});
        assert_eq!(guarded(&secret, &[key(false, false)]), None);
        let held = guarded(&secret, &[key(true, true), key(true, false)]).unwrap();
        assert_eq!(held["metadata"]["finalizers"], json!(["other", FINALIZER]));
        assert_eq!(guarded(&held, &[key(true, false)]).or(guarded(&held, &[])), None);
        assert_eq!(guarded(&held, &[key(false, false), key(true, true)]), Some(secret));
    }
}
