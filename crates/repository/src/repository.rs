//! An open repository: its store, its master key, and the objects that belong to no series.

use std::collections::BTreeSet;
use std::rc::Rc;

use futures_util::TryStreamExt;
use uuid::Uuid;

use crate::error::{Damage, Error, Problem, split_damage};
use crate::keys::{self, Master};
use crate::label;
use crate::limits::SMALL_OBJECT_BYTES_MAX;
use crate::names::{Fingerprint, SeriesId};
use crate::sealed::Secret;
use crate::store::{Store, System, random};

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
        let labelled = label.as_deref().map_or(Ok(None), label::decode)?;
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
        let known: Vec<_> = keys::list(&*store).await?.iter().map(ToString::to_string).collect();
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

    pub(crate) fn secret(&self) -> &Secret {
        &self.master.secret
    }

    /// The damage of its label and its keys.
    pub async fn check(&self) -> Result<Vec<Damage>, Error> {
        let mut found = Vec::new();
        match self.store.get(Self::LABEL, 0..SMALL_OBJECT_BYTES_MAX).await? {
            Err(problem) => found.push(problem.of(Self::LABEL)),
            Ok(text) if text != label::encode(self.id()) => {
                found.push(Problem::Header.of(Self::LABEL))
            }
            Ok(_) => {}
        }
        for name in self.key_in_use().copies() {
            found.extend(split_damage(Master::get(&*self.store, &self.key, &name).await)?.err());
        }
        for other in self.keys().await?.into_iter().filter(|key| *key != self.key_in_use()) {
            found.extend(keys::compare(&*self.store, other).await?);
        }
        Ok(found)
    }

    /// Writes its label and the copies for the key in use, which also mends them.
    pub async fn put_basics(&self) -> Result<(), Error> {
        self.add_key(&self.key).await?;
        Ok(self.store.put(Self::LABEL, vec![label::encode(self.id()).into()]).await?)
    }

    pub fn key_in_use(&self) -> Fingerprint {
        Fingerprint::of(&self.key)
    }

    pub async fn keys(&self) -> Result<BTreeSet<Fingerprint>, Error> {
        keys::list(&*self.store).await
    }

    pub async fn add_key(&self, key: &Secret) -> Result<(), Error> {
        self.master.put(&*self.store, &*self.system, key).await
    }

    /// Keeps a key from opening it. The master key stays the same.
    pub async fn remove_key(&self, key: Fingerprint) -> Result<(), Error> {
        if key == self.key_in_use() {
            return Err(Error::KeyInUse(key));
        }
        if !self.keys().await?.contains(&key) {
            return Err(Error::NoSuchKey(key));
        }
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
