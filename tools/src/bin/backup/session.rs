//! The open repository of a command, and the series that its words name.

use std::path::PathBuf;
use std::rc::Rc;
use std::time::{SystemTime, UNIX_EPOCH};

use ballast_repository::{Catalog, Claim, Newest, Repository, SeriesId, System, Terms, Writer};
use uuid::Uuid;

use crate::keys;
use crate::output::{Failure, Outcome, warn};
use crate::place::Place;
use crate::stores::Objects;

/// This machine's clock and random numbers.
pub struct Machine;

impl System for Machine {
    fn now_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |it| it.as_millis() as u64)
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        aws_lc_rs::rand::fill(bytes).expect("the kernel has random numbers");
    }
}

pub struct Session {
    pub repository: Repository,
    pub key_file: PathBuf,
    objects: Rc<Objects>,
}

impl Session {
    pub async fn open(place: &Place) -> Result<Self, Failure> {
        let (key, objects) = (keys::read(&place.key_file)?, Rc::new(Objects::at(place)?));
        let repository = Repository::open(objects.clone(), Rc::new(Machine), key).await?;
        Ok(Self { repository, key_file: place.key_file.clone(), objects })
    }

    /// The series with this name or id, or all.
    pub async fn series(&self, name: Option<&str>) -> Result<Vec<SeriesId>, Failure> {
        let all = self.repository.series().await?;
        let Some(name) = name else { return Ok(all.into_iter().collect()) };
        let named = Uuid::try_parse(name).ok().map(SeriesId).filter(|id| all.contains(id));
        match named.unwrap_or_else(|| self.repository.series_of_images(name)) {
            series if all.contains(&series) => Ok(vec![series]),
            _ => Err(format!("no backup is called {name:?}: see `ballast-backup list`").into()),
        }
    }

    /// The one series with this name or id.
    pub async fn named(&self, name: &str) -> Result<SeriesId, Failure> {
        Ok(self.series(Some(name)).await?[0])
    }

    /// Its catalog. Warns if that is not the newest, and then the outcome is damage.
    pub async fn catalog(&self, series: SeriesId) -> Result<(Catalog, Outcome), Failure> {
        let newest = self.repository.newest_catalog(series).await?;
        let outcome = warn_of_loss(&newest);
        Ok((newest.catalog, outcome))
    }

    /// Ends every other command that changes this series.
    pub async fn writer(&self, series: SeriesId, discards_lost: bool) -> Result<Writer, Failure> {
        let terms = Terms { discards_lost, ..Terms::default() };
        let mut writer = Claim::put(&self.repository, series, terms).await?.open().await?;
        self.objects.remove_drafts(series, writer.generation());
        writer.survey().await?;
        Ok(writer)
    }
}

fn warn_of_loss(newest: &Newest) -> Outcome {
    if let Some(damage) = newest.lost() {
        warn(format!("{damage}, so backups that are newer than those shown may be lost"));
    }
    Outcome::damaged_if(newest.lost().is_some())
}

/// Commits the writer's changes.
pub async fn finish(writer: Writer) -> Result<Catalog, Failure> {
    let (catalog, left) = writer.finish().await?;
    if let Some(error) = left {
        warn(format!("some space is not freed yet: {error}"));
    }
    Ok(catalog)
}

/// What a series is called in messages.
pub fn name_of(series: SeriesId, catalog: &Catalog) -> String {
    if catalog.name.is_empty() { series.to_string() } else { catalog.name.clone() }
}
