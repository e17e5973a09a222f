//! The open repository of a command, and the series that its words name.

use std::path::PathBuf;
use std::rc::Rc;

use ballast_repository::{
    Claim, Error, Finished, Newest, Repository, SeriesId, System, Terms, Writer,
};
use ballast_worker::select::{self, Words, name_of};

use crate::output::{Failure, warn};
use crate::place::{Place, read_key};
use crate::stores::Objects;

pub const WORDS: Words<'static> = Words { program: "ballast-backup", repository: None };

/// This machine's clock and random numbers.
pub struct Machine;

impl System for Machine {
    fn now_ms(&self) -> u64 {
        ballast_tools::time::now_ms()
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        aws_lc_rs::rand::fill(bytes).expect("the kernel has random numbers");
    }
}

pub struct Session {
    pub repository: Repository,
    pub key_file: PathBuf,
    pub objects: Objects,
}

impl Session {
    pub async fn open(place: &Place) -> Result<Self, Failure> {
        let (key, objects) = (read_key(&place.key_file)?, Objects::at(place)?);
        let repository = Repository::open(objects.store.clone(), Rc::new(Machine), key).await?;
        Ok(Self { repository, key_file: place.key_file.clone(), objects })
    }

    /// The series with this id, those with this name, or all.
    pub async fn series(&self, name: Option<&str>) -> Result<Vec<SeriesId>, Failure> {
        match name {
            Some(name) => Ok(select::all_series(&self.repository, name, WORDS).await?),
            None => Ok(self.repository.series().await?.into_iter().collect()),
        }
    }

    /// The one series with this name or id.
    pub async fn named(&self, name: &str) -> Result<SeriesId, Failure> {
        Ok(select::one_series(&self.repository, name, WORDS).await?)
    }

    /// Its newest catalog that is whole. Warns if a newer one is lost.
    pub async fn newest(&self, series: SeriesId) -> Result<Newest, Failure> {
        let newest = self.repository.newest_catalog(series).await?;
        let name = name_of(series, &newest.catalog);
        match (newest.id, newest.lost()) {
            (None, Some(_)) => warn(Error::NoCatalog(series)),
            (Some(_), Some(damage)) => warn(format!(
                "{damage}, so newer backups of {name} may be lost. Put the catalog back, or \
                 continue without it by running `ballast-backup repair {name} --discard`"
            )),
            (_, None) => {}
        }
        Ok(newest)
    }

    /// Ends every other command that changes this series.
    pub async fn writer(&self, series: SeriesId, purpose: Purpose) -> Result<Writer, Failure> {
        match (&self.objects.folder, purpose) {
            (Some(folder), Purpose::Add) => folder.keep_reserve(),
            (Some(folder), _) => folder.use_reserve(),
            (None, _) => {}
        }
        let committed = self.repository.committed_by_packs(series).await?;
        let (is_guest, discards_lost) = (purpose != Purpose::Add, purpose == Purpose::Discard);
        let terms = Terms { committed, is_guest, discards_lost, ..Terms::default() };
        let mut writer = Claim::put(&self.repository, series, terms).await?.open().await?;
        if let Some(folder) = &self.objects.folder {
            folder.remove_drafts(series, writer.generation());
        }
        writer.survey().await?;
        Ok(writer)
    }

    /// Commits the writer's changes.
    pub async fn finish(&self, writer: Writer) -> Result<Finished, Failure> {
        let finished = writer.finish().await?;
        if let Some(error) = &finished.not_freed {
            warn(format!("some space is not freed yet: {error}"));
        }
        Ok(finished)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A new backup.
    Add,
    /// Only the catalog changes, which must work in a full directory too.
    Change,
    /// Such a change, which gives up a lost catalog.
    Discard,
}
