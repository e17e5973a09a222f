//! Object lock: what a bucket must be set to, and the view of it at an earlier time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use ballast_repository::{Listed, LockTime};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, future};
use object_store::{Error, PutResult, Result};

use crate::bucket::{Bucket, Locking, Stored};

/// Names whose versions a view remembers: twice the packs that a reader has open.
const REMEMBERED_MAX: usize = 256;

/// What the user must change, if the bucket does not lock new objects for long enough.
pub fn complaint(found: Locking, time: LockTime) -> Option<String> {
    let needed = time.retention_days();
    let (has, first) = match found {
        Locking::Compliance { days } if days >= needed => return None,
        Locking::Compliance { days } => (format!("a default retention of only {days} days"), ""),
        Locking::Governance => ("a retention in governance mode, which can be lifted".into(), ""),
        Locking::NoDefault => ("no default retention".into(), ""),
        Locking::Off => ("no object lock".into(), "turn on its versioning and object lock, and "),
    };
    Some(format!(
        "the bucket has {has}. For lock = \"{}d\", {first}set its default retention to {needed} \
         days in compliance mode: see \"Lock the backups\" in docs/guide/backups.md",
        time.days
    ))
}

/// A writer's next names can be foreseen, and a view would read what a stranger has put there
/// first. A put that was repeated has left the same bytes twice.
pub async fn check_is_first(bucket: &Arc<Bucket>, name: &str, put: PutResult) -> Result<()> {
    let is_same = |one: Option<&str>, other: Option<&str>| {
        one.zip(other).is_some_and(|(one, other)| one.trim_matches('"') == other.trim_matches('"'))
    };
    let is_ours = |first: Stored| {
        is_same(Some(&first.version_id), put.version.as_deref())
            || is_same(first.e_tag.as_deref(), put.e_tag.as_deref())
    };
    let problem = match bucket.first_version(name).await?.map(is_ours) {
        Some(true) => return Ok(()),
        Some(false) => "somebody else has put that name first: change the credentials",
        None => "the store lists no version of it, so it can't lock backups",
    };
    Err(Error::Generic { store: "S3", source: problem.into() })
}

/// The first version of each name that was put before some time. Deletes don't count: a backup may
/// have been built on a pack that a stranger had just deleted.
pub struct View {
    pub bucket: Arc<Bucket>,
    before_ms: i64,
    /// A pack is read in many requests. A list of all packs would not be bounded.
    remembered: Mutex<VecDeque<Stored>>,
}

impl View {
    pub fn new(bucket: Arc<Bucket>, before_ms: i64) -> Self {
        Self { bucket, before_ms, remembered: Mutex::default() }
    }

    fn has(&self, version: &Stored) -> bool {
        version.put_ms() < self.before_ms
    }

    pub async fn version_of(&self, name: &str) -> Result<Option<Stored>> {
        let remembered = || self.remembered.lock().expect("nobody panics with it");
        if let Some(known) = remembered().iter().find(|version| version.key == name) {
            return Ok(Some(known.clone()));
        }
        let found = self.bucket.first_version(name).await?.filter(|version| self.has(version));
        let mut remembered = remembered();
        remembered.truncate(REMEMBERED_MAX - 1);
        found.iter().for_each(|version| remembered.push_front(version.clone()));
        Ok(found)
    }

    pub fn list(self: Arc<Self>, folder: &str) -> BoxStream<'static, Result<Listed>> {
        let prefix = if folder.is_empty() { String::new() } else { format!("{folder}/") };
        let versions = self.bucket.first_versions(&prefix);
        let listed = move |version: Stored| {
            let name = version.key.strip_prefix(&prefix).filter(|_| self.has(&version));
            future::ok(name.map(|name| Listed { name: name.to_owned(), bytes: version.size }))
        };
        versions.try_filter_map(listed).boxed()
    }
}
