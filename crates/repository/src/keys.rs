//! The objects in `keys`: the master key and the repository's id, sealed under one key file each.
//!
//! Without one, no backup can be read. So each is stored twice, with the same bytes, which lets the
//! holder of another key compare them.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::error::{Damage, Error, Problem};
use crate::limits::SMALL_OBJECT_BYTES_MAX;
use crate::names::Fingerprint;
use crate::sealed::{Secret, open_all, seal_all};
use crate::store::{Store, System};

const FOLDER: &str = "keys";

impl Fingerprint {
    pub fn of(key: &Secret) -> Self {
        Self(u64::from_be_bytes(*key.derive(&[], "fingerprint").first_chunk().expect("32 bytes")))
    }

    /// Both copies are sealed under this name.
    fn sealed_as(self) -> String {
        format!("{FOLDER}/{self}")
    }

    pub(crate) fn copies(self) -> [String; 2] {
        [1, 2].map(|copy| format!("{}.{copy}", self.sealed_as()))
    }
}

/// What a key file unlocks.
#[derive(Clone)]
pub(crate) struct Master {
    pub(crate) repository: Uuid,
    pub(crate) secret: Secret,
}

impl Master {
    /// Stores both copies for this key.
    pub(crate) async fn put(
        &self,
        store: &dyn Store,
        system: &dyn System,
        key: &Secret,
    ) -> Result<(), Error> {
        let fingerprint = Fingerprint::of(key);
        let plain = Zeroizing::new([&self.repository.as_bytes()[..], &*self.secret.0].concat());
        let parts = seal_all(key, &fingerprint.sealed_as(), system, [&*plain]);
        for name in fingerprint.copies() {
            store.put(&name, parts.clone()).await?;
        }
        Ok(())
    }

    /// Reads one copy.
    pub(crate) async fn get(store: &dyn Store, key: &Secret, name: &str) -> Result<Self, Error> {
        let object = store.get(name, 0..SMALL_OBJECT_BYTES_MAX).await?;
        let opened = object.and_then(|object| Self::open(key, &object));
        Ok(opened.map_err(|problem| problem.of(name))?)
    }

    fn open(key: &Secret, object: &[u8]) -> Result<Self, Problem> {
        let mut frames = open_all(key, &Fingerprint::of(key).sealed_as(), object)?;
        let plain = Zeroizing::new(frames.next().ok_or(Problem::Truncated)??);
        if frames.next().is_some() {
            return Err(Problem::TooLong);
        }
        let invalid = Problem::Invalid("it holds no master key");
        let (repository, secret) = plain.split_first_chunk().ok_or(invalid)?;
        let secret = Secret(Zeroizing::new(secret.try_into().map_err(|_| invalid)?));
        Ok(Self { repository: Uuid::from_bytes(*repository), secret })
    }
}

/// The keys that have at least one copy.
pub(crate) async fn list(store: &dyn Store) -> Result<BTreeSet<Fingerprint>, Error> {
    let (mut listing, mut keys) = (store.list(FOLDER), BTreeSet::new());
    while let Some(object) = listing.try_next().await? {
        let key = object.name.strip_suffix(".1").or(object.name.strip_suffix(".2"));
        keys.extend(key.and_then(Fingerprint::parse));
    }
    Ok(keys)
}

/// What can be found wrong with a key's copies without that key.
pub(crate) async fn compare(store: &dyn Store, key: Fingerprint) -> Result<Option<Damage>, Error> {
    let [first, second] = key.copies();
    let get = |name: &str| store.get(name, 0..SMALL_OBJECT_BYTES_MAX);
    Ok(match (get(&first).await?, get(&second).await?) {
        (Err(problem), _) => Some(problem.of(&first)),
        (_, Err(problem)) => Some(problem.of(&second)),
        (one, other) => (one != other).then(|| Problem::Differs.of(&first)),
    })
}
