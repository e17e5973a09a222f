//! The open repository of a command, and the series that its words name.

use std::path::PathBuf;
use std::rc::Rc;

use ballast_repository::{
    Claim, Error, Finished, Newest, Repository, SeriesId, System, Terms, Writer,
};
use ballast_worker::select::{self, Unread, Words, name_of};

use crate::output::{Failure, warn};
use crate::place::{Place, read_key};
use crate::requests::blocking;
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
        let key_file = place.key_file.clone();
        let key = blocking(move || read_key(&key_file)).await?;
        let objects = Objects::at(place).await?;
        let repository = Repository::open(objects.store.clone(), Rc::new(Machine), key).await?;
        Ok(Self { repository, key_file: place.key_file.clone(), objects })
    }

    /// The series with this id, those with this name, or all.
    async fn series(&self, name: Option<&str>) -> Result<Vec<SeriesId>, Failure> {
        let Some(name) = name else { return Ok(Vec::from_iter(self.repository.series().await?)) };
        let mut unread = Unread::default();
        let found = select::all_series(&self.repository, name, WORDS, &mut unread).await?;
        warn_of_unknown_names(&unread);
        Ok(found)
    }

    /// The one series with this name or id.
    pub async fn named(&self, name: &str) -> Result<SeriesId, Failure> {
        let mut unread = Unread::default();
        let found = select::one_series(&self.repository, name, WORDS, &mut unread).await?;
        warn_of_unknown_names(&unread);
        Ok(found)
    }

    /// Does `work` for each series that [`Self::series`] names. A series that cannot be read hides
    /// no other: the first such failure is returned, for the command to end with.
    pub async fn for_each_series(
        &self,
        name: Option<&str>,
        mut work: impl AsyncFnMut(SeriesId) -> Result<(), Failure>,
    ) -> Result<Option<Failure>, Failure> {
        let (all, mut unread) = (self.series(name).await?, Unread::default());
        for &series in &all {
            match work(series).await {
                Err(Failure::Repository(error)) if all.len() > 1 => {
                    warn(format!("series {series} is left out: {error}"));
                    unread.add(&self.repository, series, error).await?;
                }
                done => done?,
            }
        }
        Ok(unread.series.into_iter().next().map(|(_, error)| error.into()))
    }

    /// Its newest catalog that is whole. Warns if a newer one is lost.
    pub async fn newest(&self, series: SeriesId) -> Result<Newest, Failure> {
        let newest = self.repository.newest_catalog(series).await?;
        let name = name_of(series, &newest.catalog);
        match newest.why_lost(series) {
            Some(Error::CatalogLost(damage)) => warn(format!(
                "{damage}, so newer backups of {name} may be lost. Put the catalog back, or \
                 continue without it by running `ballast-backup repair {name} --discard`"
            )),
            Some(error) => warn(error),
            None => {}
        }
        Ok(newest)
    }

    /// Ends every other command that changes this series.
    pub async fn writer(&self, series: SeriesId, purpose: Purpose) -> Result<Writer, Failure> {
        if let Some(folder) = &self.objects.folder {
            folder.set_reserve(purpose == Purpose::Add).await;
        }
        let committed = self.repository.committed_by_packs(series).await?;
        let (is_guest, discards_lost) = (purpose != Purpose::Add, purpose == Purpose::Discard);
        let terms = Terms { committed, is_guest, discards_lost, ..Terms::default() };
        let mut writer = Claim::put(&self.repository, series, terms).await?.open().await?;
        if let Some(folder) = &self.objects.folder {
            folder.tidy(series, writer.generation()).await;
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
        if let Some(error) = &finished.not_refreshed {
            warn(format!("the label and the keys were not put again: {error}"));
        }
        Ok(finished)
    }
}

fn warn_of_unknown_names(unread: &Unread) {
    for (series, error) in &unread.series {
        warn(format!("series {series} may have the same name, but cannot be read: {error}"));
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
