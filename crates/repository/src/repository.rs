//! An open repository: its store, and the objects that belong to no series.
//!
//! The *label* is the text that says what a folder or prefix is. Its last line is a sum, so that
//! damage can't pass for a newer format or for another repository.
//!
//! The objects in `keys` hold the master key and the repository's id, sealed under one key file
//! each. Without one, no backup can be read. So each is stored twice, with the same bytes, which
//! lets the holder of another key compare them.
//!
//! A store may expire objects by age, so each writer puts the label and the keys again. That could
//! bring back a key which is being removed. So a *tombstone* records the sums of the removed
//! objects, and writers delete exactly those objects again. A key added anew has other sums.

use std::collections::BTreeSet;
use std::rc::Rc;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::{join_all, try_join, try_join_all};
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::error::{Damage, Error, Problem, StoreError, split_damage};
use crate::limits::{FORMAT, SMALL_OBJECT_BYTES_MAX};
use crate::names::{Fingerprint, SeriesId};
use crate::sealed::{Secret, open_all, seal_all};
use crate::store::{Part, Pending, Store, System, random};

/// A repository whose key is known. Clones are cheap.
#[derive(Clone)]
pub struct Repository {
    pub(crate) store: Rc<dyn Store>,
    pub(crate) system: Rc<dyn System>,
    master: Master,
    key: Secret,
}

impl Repository {
    /// The object that says what a folder or prefix is.
    pub const LABEL: &str = "repository";

    /// Makes a repository in an empty store, and tries that it can be listed and opened.
    pub async fn create(
        store: Rc<dyn Store>,
        system: Rc<dyn System>,
        key: Secret,
    ) -> Result<Self, Error> {
        Self::check_empty(&*store).await?;
        let id = uuid::Builder::from_random_bytes(random(&*system)).into_uuid();
        let master = Master { repository: id, secret: Secret::draw(&*system) };
        let made = Self { store, system, master, key };
        made.put_basics().await?;
        if !made.keys().await?.contains(&made.key_in_use()) {
            return Err(Error::Forgetful(format!("the key {}", made.key_in_use())));
        }
        match made.check().await?.pop() {
            Some(damage) => Err(Error::Forgetful(damage.name)),
            None => Ok(made),
        }
    }

    /// Whether [`Self::create`] would begin, for a caller that must first make a key.
    pub async fn check_empty(store: &dyn Store) -> Result<(), Error> {
        if store.get(Self::LABEL, 0..SMALL_OBJECT_BYTES_MAX).await?.is_ok() {
            return Err(Error::Exists);
        }
        match store.list("").try_next().await? {
            Some(object) => Err(Error::NotEmpty(object.name)),
            None => Ok(()),
        }
    }

    /// Opens it if one copy of the key's object is whole. [`Self::check`] looks at the rest.
    pub async fn open(
        store: Rc<dyn Store>,
        system: Rc<dyn System>,
        key: Secret,
    ) -> Result<Self, Error> {
        let label = store.get(Self::LABEL, 0..SMALL_OBJECT_BYTES_MAX).await?;
        let labelled = label.as_deref().map_or(Ok(None), decode_label)?;
        let (given, mut damaged) = (Fingerprint::of(&key), None);
        for name in given.copies() {
            match split_damage(Master::get(&*store, &key, &name).await)? {
                // With another master key all would look damaged, and a repair would delete it.
                Ok(Master { repository: keys, .. })
                    if let Some(label) = labelled.filter(|id| *id != keys) =>
                {
                    return Err(Error::MixedUp { keys, label });
                }
                Ok(master) => return Ok(Self { store, system, master, key }),
                Err(damage) if damage.problem != Problem::Missing => damaged = Some(damage),
                Err(_) => {}
            }
        }
        let known: Vec<_> =
            list_keys(&*store).await?.present.iter().map(ToString::to_string).collect();
        Err(match damaged {
            Some(damage) => damage.into(),
            None if !known.is_empty() => Error::WrongKey { given, known: known.join(" or ") },
            None if label != Err(Problem::Missing) => Error::NoKeys,
            None => Error::NoRepository,
        })
    }

    /// Chosen when it was made.
    pub fn id(&self) -> Uuid {
        self.master.repository
    }

    /// The same repository, whose requests pass through a wrapper of its store.
    pub fn through(&self, wrap: impl FnOnce(Rc<dyn Store>) -> Rc<dyn Store>) -> Self {
        Self { store: wrap(self.store.clone()), ..self.clone() }
    }

    pub(crate) fn secret(&self) -> &Secret {
        &self.master.secret
    }

    /// The damage of its label and its keys.
    pub async fn check(&self) -> Result<Vec<Damage>, Error> {
        let mut found = Vec::new();
        match self.store.get(Self::LABEL, 0..SMALL_OBJECT_BYTES_MAX).await? {
            Err(problem) => found.push(problem.of(Self::LABEL)),
            Ok(text) if text != encode_label(self.id()) => {
                found.push(Problem::Header.of(Self::LABEL))
            }
            Ok(_) => {}
        }
        for name in self.key_in_use().copies() {
            found.extend(split_damage(Master::get(&*self.store, &self.key, &name).await)?.err());
        }
        for other in self.keys().await?.into_iter().filter(|key| *key != self.key_in_use()) {
            found.extend(compare_copies(&*self.store, other).await?);
        }
        Ok(found)
    }

    /// Writes its label and the copies for the key in use, which also mends them.
    pub async fn put_basics(&self) -> Result<(), Error> {
        self.add_key(&self.key).await?;
        Ok(self.put_label().await?)
    }

    fn put_label(&self) -> Pending<()> {
        self.store.put(Self::LABEL, vec![encode_label(self.id()).into()])
    }

    /// Puts the label and the keys again, so that they are no older than the newest catalog. A
    /// store that locks backups has its locks renewed instead.
    pub(crate) async fn refresh(&self) -> Result<(), Error> {
        if self.store.locks().is_some() {
            return Ok(());
        }
        let before = list_keys(&*self.store).await?;
        if before.present.is_empty() {
            // This process may have the last copy of the master key.
            return self.put_basics().await;
        }
        let keys = StoredKey::get_all(&*self.store, &before.present, &before).await?;
        let valid = keys.iter().filter(|key| !key.is_removed);
        let puts = valid.flat_map(|key| key.put_again(&*self.store)).chain([self.put_label()]);
        // Even a put that has failed may have brought a removed key back.
        let results = join_all(Vec::from_iter(puts)).await;
        self.finish_removals().await?;
        Ok(results.into_iter().collect::<Result<(), _>>()?)
    }

    /// Deletes the objects of removed keys, unless no other key would be left.
    async fn finish_removals(&self) -> Result<(), Error> {
        let listed = list_keys(&*self.store).await?;
        let mut keys =
            StoredKey::get_all(&*self.store, &(&listed.present & &listed.removed), &listed).await?;
        keys.retain(|key| key.is_removed);
        if (1..listed.present.len()).contains(&keys.len()) {
            self.store.delete(keys.iter().flat_map(|key| key.key.copies()).collect()).await?;
        }
        Ok(())
    }

    pub fn key_in_use(&self) -> Fingerprint {
        Fingerprint::of(&self.key)
    }

    pub async fn keys(&self) -> Result<BTreeSet<Fingerprint>, Error> {
        Ok(list_keys(&*self.store).await?.present)
    }

    /// Stores both copies for this key.
    pub async fn add_key(&self, key: &Secret) -> Result<(), Error> {
        let fingerprint = Fingerprint::of(key);
        let plain = Zeroizing::new([&self.id().as_bytes()[..], &*self.secret().0].concat());
        let parts = seal_all(key, &fingerprint.sealed_as(), &*self.system, [&*plain]);
        for name in fingerprint.copies() {
            self.store.put(&name, parts.clone()).await?;
        }
        Ok(())
    }

    /// Keeps a key from opening it. The master key stays the same.
    pub async fn remove_key(&self, key: Fingerprint) -> Result<(), Error> {
        if key == self.key_in_use() {
            return Err(Error::KeyInUse(key));
        }
        if !self.keys().await?.contains(&key) {
            return Err(Error::NoSuchKey(key));
        }
        let sums = get_copies(&*self.store, key).await?.into_iter().flatten();
        self.store.put(&key.tombstone(), sums.map(|copy| sum_of(&copy)).collect()).await?;
        self.store.delete(key.copies().into()).await?;
        // The holder of that key may have removed ours meanwhile, which would leave none.
        match self.keys().await?.contains(&self.key_in_use()) {
            true => Ok(()),
            false => self.add_key(&self.key).await.and(Err(Error::KeysCrossed(self.key_in_use()))),
        }
    }

    /// All series, also those that have no catalog yet.
    pub async fn series(&self) -> Result<BTreeSet<SeriesId>, Error> {
        let names = self.store.folders(SeriesId::FOLDER).await?;
        Ok(names.iter().filter_map(|name| SeriesId::parse(name)).collect())
    }

    /// The series for images with this name. So two first imports can't make two series, and the
    /// store does not learn the name.
    pub fn series_of_images(&self, name: &str) -> SeriesId {
        let bytes = self.secret().derive(&[], &format!("series {name}"));
        SeriesId(Uuid::from_bytes(*bytes.first_chunk().expect("32 bytes")))
    }
}

const KEYS_FOLDER: &str = "keys";
const TOMBSTONE: &str = "removed";

impl Fingerprint {
    pub fn of(key: &Secret) -> Self {
        Self(u64::from_be_bytes(*key.derive(&[], "fingerprint").first_chunk().expect("32 bytes")))
    }

    /// Both copies are sealed under this name.
    fn sealed_as(self) -> String {
        format!("{KEYS_FOLDER}/{self}")
    }

    pub(crate) fn copies(self) -> [String; 2] {
        [1, 2].map(|copy| format!("{}.{copy}", self.sealed_as()))
    }

    fn tombstone(self) -> String {
        format!("{}.{TOMBSTONE}", self.sealed_as())
    }
}

/// What a key file unlocks.
#[derive(Clone)]
struct Master {
    repository: Uuid,
    secret: Secret,
}

impl Master {
    /// Reads one copy.
    async fn get(store: &dyn Store, key: &Secret, name: &str) -> Result<Self, Error> {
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
        let (repository, secret) = plain.split_first_chunk().ok_or(invalid.clone())?;
        let secret = Secret(Zeroizing::new(secret.try_into().map_err(|_| invalid)?));
        Ok(Self { repository: Uuid::from_bytes(*repository), secret })
    }
}

#[derive(Default)]
struct Keys {
    /// The keys that have at least one copy.
    present: BTreeSet<Fingerprint>,
    /// The keys that have a tombstone.
    removed: BTreeSet<Fingerprint>,
}

async fn list_keys(store: &dyn Store) -> Result<Keys, Error> {
    let (mut listing, mut keys) = (store.list(KEYS_FOLDER), Keys::default());
    while let Some(object) = listing.try_next().await? {
        match object.name.split_once('.') {
            Some((key, "1" | "2")) => keys.present.extend(Fingerprint::parse(key)),
            Some((key, TOMBSTONE)) => keys.removed.extend(Fingerprint::parse(key)),
            _ => {}
        }
    }
    Ok(keys)
}

async fn get_copies(store: &dyn Store, key: Fingerprint) -> Result<[Part; 2], StoreError> {
    let [first, second] = key.copies().map(|name| store.get(&name, 0..SMALL_OBJECT_BYTES_MAX));
    try_join(first, second).await.map(Into::into)
}

fn sum_of(copy: &[u8]) -> Bytes {
    Bytes::copy_from_slice(digest(&SHA256, copy).as_ref())
}

/// The objects of a key, as far as they can be read.
struct StoredKey {
    key: Fingerprint,
    copies: [Part; 2],
    /// The key's tombstone names these objects.
    is_removed: bool,
}

impl StoredKey {
    async fn get_all(
        store: &dyn Store,
        keys: &BTreeSet<Fingerprint>,
        listed: &Keys,
    ) -> Result<Vec<Self>, StoreError> {
        let get = async |&key: &Fingerprint| {
            let copies = get_copies(store, key).await?;
            let sums = match listed.removed.contains(&key) {
                true => store.get(&key.tombstone(), 0..SMALL_OBJECT_BYTES_MAX).await?.ok(),
                false => None,
            };
            let is_named = |copy: &Bytes| {
                let sum = sum_of(copy);
                sums.as_ref().is_some_and(|sums| sums.chunks(sum.len()).any(|named| sum == named))
            };
            let is_removed = copies.iter().flatten().map(is_named).min() == Some(true);
            Ok(Self { key, copies, is_removed })
        };
        try_join_all(keys.iter().map(get)).await
    }

    /// Puts each copy with the bytes that the copy has, or else with those of the other copy.
    fn put_again(&self, store: &dyn Store) -> Vec<Pending<()>> {
        let [first, second] = self.copies.each_ref().map(|copy| copy.as_ref().ok());
        let contents = self.key.copies().into_iter().zip([first.or(second), second.or(first)]);
        contents.filter_map(|(name, bytes)| Some(store.put(&name, vec![bytes?.clone()]))).collect()
    }
}

/// What can be found wrong with a key's copies without that key.
async fn compare_copies(store: &dyn Store, key: Fingerprint) -> Result<Option<Damage>, Error> {
    let [first, second] = key.copies();
    Ok(match get_copies(store, key).await? {
        [Err(problem), _] => Some(problem.of(&first)),
        [_, Err(problem)] => Some(problem.of(&second)),
        [one, other] => (one != other).then(|| Problem::Differs.of(&first)),
    })
}

const LABEL_BEGINNING: &str = "Ballast backup repository\nformat ";

fn encode_label(id: Uuid) -> String {
    with_sum(&format!("{LABEL_BEGINNING}{FORMAT}\nid {id}\n"))
}

/// The repository's id; `None` if the label is damaged.
fn decode_label(label: &[u8]) -> Result<Option<Uuid>, Error> {
    let parts = || {
        let text = str::from_utf8(label).ok()?;
        let body = &text[..text.rfind("sum ")?];
        let (format, rest) = body.strip_prefix(LABEL_BEGINNING)?.split_once('\n')?;
        (with_sum(body) == text).then_some((format.parse().ok()?, rest))
    };
    match parts() {
        Some((format, _)) if format > FORMAT => Err(Error::NewerFormat(format)),
        whole => Ok(whole.and_then(|(_, rest)| rest.strip_prefix("id ")?.trim_end().parse().ok())),
    }
}

fn with_sum(body: &str) -> String {
    let sum = *digest(&SHA256, body.as_bytes()).as_ref().first_chunk().expect("32 bytes");
    format!("{body}sum {:016x}\n", u64::from_be_bytes(sum))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_label_tells_of_a_newer_format() {
        let ours = encode_label(Uuid::max());
        assert_eq!(decode_label(ours.as_bytes()), Ok(Some(Uuid::max())));
        assert_eq!(decode_label(ours.replace("format 1", "format 3").as_bytes()), Ok(None));
        let newer = with_sum(&format!("{LABEL_BEGINNING}2\nanything\n"));
        assert_eq!(decode_label(newer.as_bytes()), Err(Error::NewerFormat(2)));
    }
}
