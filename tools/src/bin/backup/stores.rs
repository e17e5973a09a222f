//! Opens a directory or a prefix of a bucket as a repository's store.

use std::rc::Rc;

use ballast_repository::Store;

use crate::folder::{Folder, FolderStore};
use crate::output::Failure;
use crate::place::{Location, Place};
use crate::requests::blocking;
use crate::s3::S3;

pub struct Objects {
    pub store: Rc<dyn Store>,
    /// If the store is a directory.
    pub folder: Option<Folder>,
    s3: Option<Rc<S3>>,
}

impl Objects {
    /// Makes no request yet, and no folder.
    pub async fn at(place: &Place) -> Result<Self, Failure> {
        Ok(match place.location()? {
            Location::Folder(path) => {
                let folder = Folder(path);
                let top = folder.clone();
                let store = Rc::new(blocking(|| FolderStore::open(top)).await?);
                Self { store, folder: Some(folder), s3: None }
            }
            Location::S3 { bucket, prefix } => {
                // The settings name files, which may lie on a mount that hangs.
                let place = place.clone();
                let s3 = Rc::new(blocking(move || S3::at(&place, &bucket, &prefix)).await?);
                Self { store: s3.clone(), folder: None, s3: Some(s3) }
            }
        })
    }

    /// Fails with what to change, if the bucket's settings would not keep a new backup safe.
    pub async fn check_bucket(&self) -> Result<(), Failure> {
        self.check_rules().await?;
        let Some(s3) = &self.s3 else { return Ok(()) };
        s3.check_locking().await
    }

    /// The same for a bucket without objects, whose rules the credentials may be unable to read.
    pub async fn check_new_objects(&self) -> Result<(), Failure> {
        let Some(s3) = &self.s3 else { return Ok(()) };
        s3.check_new_objects().await
    }

    /// The same for the backups that the bucket has.
    pub async fn check_rules(&self) -> Result<(), Failure> {
        let Some(s3) = &self.s3 else { return Ok(()) };
        s3.check_rules().await
    }
}
