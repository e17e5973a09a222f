//! Finds a series' newest catalog. Only reads.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;

use crate::catalog::Catalog;
use crate::error::{Damage, Error, Problem, split_damage};
use crate::limits::CATALOG_BYTES_MAX;
use crate::names::{Generation, ObjectId, SeriesId};
use crate::repository::Repository;
use crate::sealed::open_all;

/// The highest catalog of a series that is whole.
#[derive(Debug, Default)]
pub struct Newest {
    /// Empty if there is none.
    pub catalog: Catalog,
    /// Its name.
    pub id: Option<ObjectId>,
    /// The catalogs above it, highest first.
    pub damaged: Vec<(ObjectId, Damage)>,
    /// Catalogs above it, which are known to have been written.
    gone: Option<Damage>,
    /// Whether the next catalog of its writer was a copy of it.
    is_repeated: bool,
}

impl Newest {
    /// A damaged or missing catalog that may have said something else, if there is one.
    pub fn lost(&self) -> Option<&Damage> {
        let damaged = self.damaged.first().filter(|(highest, _)| Some(*highest) != self.copy());
        damaged.map(|(_, damage)| damage).or(self.gone.as_ref())
    }

    /// Why no writer may go on from this catalog, if the newest catalog is lost.
    pub fn why_lost(&self, series: SeriesId) -> Option<Error> {
        let lost = self.lost()?;
        let mut damaged = self.damaged.iter().map(|(_, damage)| damage);
        Some(match (damaged.find(|damage| damage.problem.is_withheld()), self.id) {
            (Some(withheld), _) => Error::CatalogWithheld(withheld.clone()),
            (None, None) => Error::NoCatalog(series),
            (None, Some(_)) => Error::CatalogLost(lost.clone()),
        })
    }

    /// The catalog that should follow it, with the same contents.
    pub(crate) fn copy(&self) -> Option<ObjectId> {
        let id = self.id.filter(|_| self.is_repeated)?;
        Some(id.generation().object(id.number().checked_add(1)?))
    }
}

impl Repository {
    /// The catalog that says what a series has.
    pub async fn newest_catalog(&self, series: SeriesId) -> Result<Newest, Error> {
        let committed = self.committed_by_packs(series).await?;
        self.newest_among(series, &self.list_catalogs(series).await?, committed).await
    }

    /// The same without listing the packs, so it does not notice if whole catalogs are gone.
    pub async fn newest_listed(&self, series: SeriesId) -> Result<Newest, Error> {
        self.newest_among(series, &self.list_catalogs(series).await?, None).await
    }

    /// A generation that has finished, or that a higher one has followed: that of a pack whose
    /// claim is gone. Only the same or a higher writer deletes a claim, at its end.
    pub async fn committed_by_packs(&self, series: SeriesId) -> Result<Option<Generation>, Error> {
        let (mut listing, mut writers) = (self.store.list(&series.packs()), BTreeSet::new());
        while let Some(object) = listing.try_next().await? {
            writers.extend(ObjectId::parse(&object.name).map(ObjectId::generation));
        }
        let listed = self.list_catalogs(series).await?;
        Ok(writers.into_iter().rfind(|writer| listed.binary_search(&writer.object(0)).is_err()))
    }

    /// Claims and catalogs, lowest first.
    pub(crate) async fn list_catalogs(&self, series: SeriesId) -> Result<Vec<ObjectId>, Error> {
        let (mut listing, mut ids) = (self.store.list(&series.catalogs()), Vec::new());
        while let Some(object) = listing.try_next().await? {
            ids.extend(ObjectId::parse(&object.name));
        }
        ids.sort_unstable();
        Ok(ids)
    }

    /// `committed` is a generation that was known to have committed before they were listed.
    pub(crate) async fn newest_among(
        &self,
        series: SeriesId,
        listed: &[ObjectId],
        committed: Option<Generation>,
    ) -> Result<Newest, Error> {
        let mut newest = Newest::default();
        let mut ids = catalogs(listed).rev().peekable();
        while let Some(id) = ids.next() {
            let (id, read) = match self.read_catalog(series, id).await {
                Err(Error::Store(error)) => {
                    let twin = self.read_twin(series, id, ids.peek().copied()).await;
                    twin.map(|(id, catalog)| (id, Ok((catalog, true)))).ok_or(error)?
                }
                read => (id, read),
            };
            match split_damage(read)? {
                Ok(found) => {
                    ((newest.catalog, newest.is_repeated), newest.id) = (found, Some(id));
                    break;
                }
                Err(damage) => newest.damaged.push((id, damage)),
            }
        }
        // A writer that has put packs ends with a catalog in which its backup is finished.
        let found = newest.id.map(|id| (id.generation(), newest.catalog.unfinished.is_none()));
        let gone = committed.filter(|generation| found < Some((*generation, true)));
        newest.gone =
            gone.map(|writer| Problem::Missing.of(&format!("{}/{writer}.*", series.catalogs())));
        Ok(newest)
    }

    /// The catalog `below`, if it has the same contents as the catalog `failed`.
    async fn read_twin(
        &self,
        series: SeriesId,
        failed: ObjectId,
        below: Option<ObjectId>,
    ) -> Option<(ObjectId, Catalog)> {
        let twin = below.filter(|id| *id == failed.generation().object(failed.number() - 1))?;
        let (catalog, is_repeated) = self.read_catalog(series, twin).await.ok()?;
        is_repeated.then_some((twin, catalog))
    }

    pub(crate) async fn read_catalog(
        &self,
        series: SeriesId,
        id: ObjectId,
    ) -> Result<(Catalog, bool), Error> {
        let name = series.catalog(id);
        let object = self.store.get(&name, 0..CATALOG_BYTES_MAX).await?;
        let decoded =
            object.and_then(|sealed| Catalog::decode(open_all(self.secret(), &name, &sealed)?));
        decoded.map_err(|problem| match problem {
            Problem::Newer => Error::NewerCatalog(series),
            _ => problem.of(&name).into(),
        })
    }
}

/// Those that are no claims.
pub(crate) fn catalogs(listed: &[ObjectId]) -> impl DoubleEndedIterator<Item = ObjectId> {
    listed.iter().copied().filter(|id| id.number() > 0)
}
