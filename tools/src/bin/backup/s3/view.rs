//! A bucket with versions as it was at an earlier time.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use ballast_repository::Listed;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, future};

use super::bucket::{Bucket, Stored, folder_prefix};
use super::error::Result;
use super::lifecycle::is_archive_class;

/// Names whose versions a view remembers: twice the packs that a reader has open.
const REMEMBERED_MAX: usize = 256;

/// The first version of each name that was put before some time. Deletes don't count: a backup may
/// have been built on a pack that a stranger had just deleted.
pub struct View {
    bucket: Arc<Bucket>,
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
        let prefix = folder_prefix(folder);
        let versions = self.bucket.first_versions(&prefix);
        let listed = move |version: Stored| {
            let name = version.key.strip_prefix(&prefix).filter(|_| self.has(&version));
            future::ok(name.map(|name| Listed {
                name: name.to_owned(),
                bytes: version.size,
                is_archived: is_archive_class(&version.storage_class),
            }))
        };
        versions.try_filter_map(listed).boxed()
    }
}
