//! Opens a directory or a prefix of a bucket as a repository's store.

use std::rc::Rc;

use ballast_repository::Store;

use crate::folder::{Folder, FolderStore};
use crate::output::Failure;
use crate::place::{Location, Place};
use crate::s3::S3;

pub struct Objects {
    pub store: Rc<dyn Store>,
    /// If the store is a directory.
    pub folder: Option<Folder>,
    s3: Option<Rc<S3>>,
}

impl Objects {
    /// Makes no request yet, and no folder.
    pub fn at(place: &Place) -> Result<Self, Failure> {
        Ok(match place.location()? {
            Location::Folder(path) => {
                let folder = Folder(path);
                let store = Rc::new(FolderStore::open(folder.clone())?);
                Self { store, folder: Some(folder), s3: None }
            }
            Location::S3 { bucket, prefix } => {
                let s3 = Rc::new(S3::at(place, &bucket, &prefix)?);
                Self { store: s3.clone(), folder: None, s3: Some(s3) }
            }
        })
    }

    /// Fails with what to change, if the bucket's settings would not keep a new backup safe.
    pub async fn check_bucket(&self) -> Result<(), Failure> {
        match &self.s3 {
            Some(s3) => s3.check_settings().await,
            None => Ok(()),
        }
    }

    /// Whether a put has shown that deleted objects stay in the store as old versions.
    pub fn keeps_versions(&self) -> bool {
        self.s3.as_ref().is_some_and(|s3| s3.keeps_versions())
    }
}
