//! Finds a series' newest catalog. Only reads.

use futures_util::TryStreamExt;

use crate::catalog::Catalog;
use crate::error::{Damage, Error, Problem, split_damage};
use crate::limits::CATALOG_BYTES_MAX;
use crate::names::{ObjectId, SeriesId};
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
    /// Whether the next catalog of its writer was a copy of it.
    is_repeated: bool,
}

impl Newest {
    /// The damaged catalog that may have said something else, if there is one.
    pub fn lost(&self) -> Option<&Damage> {
        let (highest, damage) = self.damaged.first()?;
        let copy = self.id.filter(|_| self.is_repeated);
        let copy = copy.map(|id| id.generation().object(id.number().wrapping_add(1)));
        (copy != Some(*highest)).then_some(damage)
    }
}

impl Repository {
    /// The catalog that says what a series has.
    ///
    /// # Errors
    /// The store's.
    pub async fn newest_catalog(&self, series: SeriesId) -> Result<Newest, Error> {
        self.newest_among(series, &self.list_catalogs(series).await?).await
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

    pub(crate) async fn newest_among(
        &self,
        series: SeriesId,
        listed: &[ObjectId],
    ) -> Result<Newest, Error> {
        let mut damaged = Vec::new();
        for id in catalogs(listed).rev() {
            match split_damage(self.read_catalog(series, id).await)? {
                Ok((catalog, is_repeated)) => {
                    return Ok(Newest { catalog, id: Some(id), damaged, is_repeated });
                }
                Err(damage) => damaged.push((id, damage)),
            }
        }
        Ok(Newest { damaged, ..Newest::default() })
    }

    pub(crate) async fn read_catalog(
        &self,
        series: SeriesId,
        id: ObjectId,
    ) -> Result<(Catalog, bool), Error> {
        let name = series.catalog(id);
        let object = self.store.get(&name, 0..CATALOG_BYTES_MAX).await?.ok_or(Problem::Missing);
        let decoded = object.and_then(|it| Catalog::decode(open_all(self.secret(), &name, &it)?));
        Ok(decoded.map_err(|problem| problem.of(&name))?)
    }
}

/// Those that are no claims.
pub(crate) fn catalogs(listed: &[ObjectId]) -> impl DoubleEndedIterator<Item = ObjectId> {
    listed.iter().copied().filter(|id| id.number() > 0)
}
