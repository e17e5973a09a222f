//! Changes a series without a lock: the newest writer wins, and nobody waits.
//!
//! 1. Put a *claim* under a generation above all that are listed.
//! 2. List again, and stop if there is a higher one. Only then read the highest catalog.
//! 3. Put packs and a catalog, named by this generation.
//! 4. List again. Without a higher generation, the catalog is *committed*: a later writer's claim
//!    comes after this list, so it reads this catalog or one that builds on it.
//! 5. Delete what the committed catalog does not need, but nothing of a higher generation.
//!
//! Decides nothing about what a backup copies.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::TryStreamExt;

use crate::catalog::{Backup, Catalog, DELETED_AT_ONCE, Deferred, Owner, Pack};
use crate::error::{Damage, Error, Problem};
use crate::limits::{DAY_MS, LIST_PAGE};
use crate::names::{Generation, ObjectId, SeriesId};
use crate::repository::Repository;
use crate::sealed::seal_all;
use crate::series::{Newest, catalogs};
use crate::store::random;
use crate::verify::Report;

/// Catalogs that stay below a writer's own, for a reader that finds the newest damaged.
const OLD_CATALOGS: usize = 7;

/// Objects in one request to delete: the most that S3 takes.
const DELETES_MAX: usize = 1_000;

/// Milliseconds between listings of all packs, which cost a request for each thousand. Less than
/// a day, so that every nightly backup lists them.
const SURVEY_EVERY_MS: u64 = DAY_MS / 24 * 20;

#[derive(Clone, Copy, Debug, Default)]
pub struct Terms {
    /// Whom it works for.
    pub owner: Owner,
    /// Whether it works for whoever owns the series, in place of that one.
    pub is_guest: bool,
    /// Whether the series becomes that owner's if it is another's.
    pub takes_over: bool,
    /// A generation that is known to have committed: from the cluster's record, or
    /// [`Repository::committed_by_packs`].
    pub committed: Option<Generation>,
    /// Whether it goes on from an older catalog if the newest is lost.
    pub discards_lost: bool,
}

impl Terms {
    fn check(&self, series: SeriesId, newest: &Newest) -> Result<(), Error> {
        match (newest.id, newest.why_lost(series)) {
            // It may be the key that is wrong, and going on would delete all packs.
            (None, Some(error)) | (_, Some(error @ Error::CatalogWithheld(_))) => Err(error),
            _ if newest.catalog.needs_newer_writer => Err(Error::NewerCatalog(series)),
            (Some(_), _)
                if newest.catalog.owner != self.owner && !self.takes_over && !self.is_guest =>
            {
                Err(Error::OtherOwner(newest.catalog.owner))
            }
            (_, Some(error)) if !self.discards_lost => Err(error),
            _ => Ok(()),
        }
    }
}

/// A writer after step 1. One that works for a cluster now asks whether the job is still its own:
/// if it was paused before its claim, it has the highest generation all the same.
pub struct Claim {
    repository: Repository,
    series: SeriesId,
    terms: Terms,
    generation: Generation,
    seen: Newest,
}

impl Claim {
    /// Step 1, which ends every other writer. So it checks the terms first.
    pub async fn put(
        repository: &Repository,
        series: SeriesId,
        terms: Terms,
    ) -> Result<Self, Error> {
        let listed = repository.list_catalogs(series).await?;
        let seen = repository.newest_among(series, &listed, terms.committed).await?;
        if let Err(refusal) = terms.check(series, &seen) {
            // What seems lost may have been deleted by newer writers since it was listed.
            let is_stale = repository.list_catalogs(series).await?.last() > listed.last();
            return Err(if is_stale { Error::Superseded } else { refusal });
        }
        let highest = listed.last().map(|id| id.generation()).max(terms.committed);
        let number = highest.unwrap_or_default().number.checked_add(1);
        let number = number.ok_or(Error::GenerationsUsedUp)?;
        let generation = Generation { number, id: u64::from_le_bytes(random(&*repository.system)) };
        repository.store.put(&series.catalog(generation.object(0)), Vec::new()).await?;
        Ok(Self { repository: repository.clone(), series, terms, generation, seen })
    }

    /// Step 2.
    pub async fn open(self) -> Result<Writer, Error> {
        let Self { repository, series, terms, generation, mut seen } = self;
        let listed = list_as_highest(&repository, series, generation.object(0)).await?;
        // No object ever changes, so the same name needs no second reading.
        if catalogs(&listed).next_back() != seen.id {
            drop(seen);
            seen = repository.newest_among(series, &listed, terms.committed).await?;
        }
        if let Err(refusal) = terms.check(series, &seen) {
            list_as_highest(&repository, series, generation.object(0)).await?;
            return Err(refusal);
        }
        let has_lost_one = seen.lost().is_some();
        let owner = if seen.id.is_some() { seen.catalog.owner } else { terms.owner };
        let damaged = seen.damaged.into_iter().filter(|(_, damage)| !damage.problem.is_withheld());
        let mut writer = Writer {
            repository,
            series,
            generation,
            catalog: Catalog { owner, ..seen.catalog },
            catalogs_put: 0,
            packs_named: 0,
            garbage: BTreeMap::new(),
            damaged_catalogs: damaged.map(|(id, _)| id).collect(),
            keeps_base: true,
            missing_packs: 0,
        };
        if terms.takes_over {
            writer.take_over(terms.owner);
        }
        if has_lost_one {
            writer.discard_unfinished();
            writer.catalog.upkeep.is_distrusted = true;
            // The lost catalog may have brought some back, so their day begins again.
            let now_ms = writer.repository.system.now_ms();
            let backups = writer.catalog.backups.iter_mut();
            backups
                .filter_map(|backup| backup.deleted_ms.as_mut())
                .for_each(|deleted_ms| *deleted_ms = now_ms);
        }
        Ok(writer)
    }
}

/// The claims and catalogs, if `own` is the highest of them.
async fn list_as_highest(
    repository: &Repository,
    series: SeriesId,
    own: ObjectId,
) -> Result<Vec<ObjectId>, Error> {
    let listed = repository.list_catalogs(series).await?;
    match listed.last() {
        Some(highest) if *highest > own => Err(Error::Superseded),
        // Without the claim, this is another store than it was: an unmounted folder, say.
        Some(highest) if *highest == own && listed.contains(&own.generation().object(0)) => {
            Ok(listed)
        }
        _ => Err(Error::Forgetful(series.catalog(own))),
    }
}

/// The right to change a series, until another writer claims it. Nothing counts before a commit.
/// After an error it must be dropped.
pub struct Writer {
    pub(crate) repository: Repository,
    pub(crate) series: SeriesId,
    pub(crate) generation: Generation,
    pub(crate) catalog: Catalog,
    catalogs_put: u32,
    packs_named: u32,
    /// Packs of this and lower generations that the catalog does not list, with their lengths.
    garbage: BTreeMap<ObjectId, u64>,
    damaged_catalogs: BTreeSet<ObjectId>,
    /// Whether a further backup may be built on the newest.
    keeps_base: bool,
    missing_packs: usize,
}

#[derive(Debug)]
pub struct Finished {
    /// It is committed.
    pub catalog: Catalog,
    /// Bytes of the packs that were to be deleted.
    pub freed_bytes: u64,
    /// Why some of those are left. A later writer finds them again.
    pub not_freed: Option<Error>,
    /// Deleted packs stay in the store as old versions.
    pub keeps_versions: bool,
    pub deferred: Deferred,
    /// The packs that this writer's last list did not have, or had with another length.
    pub missing_packs: usize,
    /// Why the label and the keys were not put again.
    pub not_refreshed: Option<Error>,
}

impl Writer {
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub fn generation(&self) -> Generation {
        self.generation
    }

    fn backup_mut(&mut self, number: u32) -> Result<&mut Backup, Error> {
        let found = self.catalog.backups.iter_mut().find(|backup| backup.number == number);
        found.ok_or(Error::NoSuchBackup(number))
    }

    /// Hides a backup. Its space is freed by the first writer a day later, or by this one if
    /// `at_once`. The newest backup stays beyond that day as the base of the next backup, unless
    /// all backups are deleted or the series is [abandoned](Self::abandon).
    pub fn delete(&mut self, backup: u32, at_once: bool) -> Result<(), Error> {
        let now_ms = self.repository.system.now_ms();
        let deleted_ms = &mut self.backup_mut(backup)?.deleted_ms;
        *deleted_ms = Some(if at_once { DELETED_AT_ONCE } else { deleted_ms.unwrap_or(now_ms) });
        if at_once && backup == self.catalog.last_number {
            self.discard_unfinished();
        }
        Ok(())
    }

    /// Frees what only a further backup would need, because the series will get none.
    pub fn abandon(&mut self) {
        self.discard_unfinished();
        self.keeps_base = false;
    }

    /// Brings a hidden backup back.
    pub fn undelete(&mut self, backup: u32) -> Result<(), Error> {
        self.backup_mut(backup)?.deleted_ms = None;
        Ok(())
    }

    /// Says whether the owner gives the series up with its newest backup.
    pub fn set_final(&mut self, is_final: bool) {
        self.catalog.is_final = is_final;
    }

    /// Makes the series that owner's. Only a schedule of the cluster that made a backup deletes the
    /// backup, whatever the other cluster's schedules are called. No schedule deletes the previous
    /// owner's last backup: it may have writes that the new owner lacks, and a failback needs it.
    pub fn take_over(&mut self, owner: Owner) {
        let catalog = &mut self.catalog;
        let origin = catalog.backups.last_mut().and_then(|backup| backup.origin.as_mut());
        if let Some(origin) = origin.filter(|_| catalog.owner != owner) {
            origin.schedule.clear();
        }
        if let (Owner::Volume(from, _), Owner::Volume(to, _)) = (catalog.owner, owner) {
            let origins = catalog.backups.iter_mut().filter_map(|backup| backup.origin.as_mut());
            origins.for_each(|origin| origin.hand_over(from, to));
        }
        (catalog.owner, catalog.is_final) = (owner, false);
    }

    /// Gives up the backup that another writer has begun, if there is one.
    pub fn discard_unfinished(&mut self) {
        let packs = self.catalog.discard_unfinished();
        self.add_garbage(&packs);
    }

    fn add_garbage(&mut self, packs: &[Pack]) {
        self.garbage.extend(packs.iter().map(|pack| (pack.id, pack.bytes.into())));
    }

    /// Makes the next backup do without these packs.
    pub fn mark_damaged(&mut self, packs: &BTreeMap<ObjectId, Damage>) {
        for pack in &mut self.catalog.packs {
            if let Some(damage) = packs.get(&pack.id) {
                pack.note(Some(&damage.problem));
            }
        }
    }

    /// Records what [`crate::verify()`] has found, and has the damaged catalogs deleted at the end.
    /// The packs that it has read `whole` no longer count as damaged.
    pub fn mark_verified(&mut self, report: &Report, whole: &BTreeSet<ObjectId>) {
        for pack in self.catalog.packs.iter_mut().filter(|pack| whole.contains(&pack.id)) {
            pack.note(None);
        }
        self.mark_damaged(&report.packs);
        self.damaged_catalogs.extend(&report.catalogs);
    }

    /// Marks all backups as doubted, and makes the next one copy everything.
    pub fn mark_doubted(&mut self) {
        self.catalog.backups.iter_mut().for_each(|backup| backup.is_doubted = true);
        self.catalog.upkeep.is_distrusted = true;
    }

    /// Lists the packs. Those that are missing, archived or of another length are marked, and what
    /// killed writers left behind becomes garbage.
    pub async fn survey(&mut self) -> Result<(), Error> {
        let packs = &mut self.catalog.packs;
        let mut by_id: Vec<u32> = (0..packs.len() as u32).collect();
        by_id.sort_unstable_by_key(|at| packs[*at as usize].id);
        let mut is_whole = vec![false; packs.len()];
        let mut listing = self.repository.store.list(&self.series.packs());
        while let Some(object) = listing.try_next().await? {
            let Some(id) = ObjectId::parse(&object.name) else { continue };
            match by_id.binary_search_by_key(&id, |at| packs[*at as usize].id) {
                Ok(found) => {
                    let at = by_id[found] as usize;
                    is_whole[at] = object.bytes == u64::from(packs[at].bytes);
                    if object.is_archived {
                        packs[at].note(Some(&Problem::Archived));
                    }
                }
                Err(_) if id.generation() < self.generation => {
                    self.garbage.insert(id, object.bytes);
                }
                Err(_) => {}
            }
        }
        self.missing_packs = is_whole.iter().filter(|is_whole| !**is_whole).count();
        for (pack, _) in packs.iter_mut().zip(is_whole).filter(|(_, is_whole)| !is_whole) {
            pack.note(Some(&Problem::Missing));
        }
        self.catalog.upkeep.surveyed_ms = self.repository.system.now_ms();
        Ok(())
    }

    /// Looks for the packs that were added after the backup `given_up`: without one of them, that
    /// backup may be whole and the newer ones not. It lists all packs if that takes fewer requests,
    /// or only one.
    pub async fn find_missing_packs(&mut self, given_up: Option<u32>) -> Result<(), Error> {
        let packs = &mut self.catalog.packs;
        let first =
            packs.partition_point(|pack| given_up.is_none_or(|number| pack.added <= number));
        if packs.len() < LIST_PAGE || packs.len() - first > packs.len() / LIST_PAGE {
            return self.survey().await;
        }
        for pack in &mut packs[first..] {
            // It begins inside the object, because stores refuse a range beyond the end.
            let around_end = u64::from(pack.bytes) - 1..u64::from(pack.bytes) + 1;
            let last = self.repository.store.get(&self.series.pack(pack.id), around_end).await?;
            if let Err(problem) = last.and_then(|last| (last.len() == 1).ok_or(Problem::Truncated))
            {
                pack.note(Some(&problem));
            }
        }
        Ok(())
    }

    pub(crate) fn is_survey_due(&self) -> bool {
        self.repository.system.now_ms().abs_diff(self.catalog.upkeep.surveyed_ms) >= SURVEY_EVERY_MS
    }

    /// Forgets the backups that have been hidden for long enough.
    pub(crate) fn purge(&mut self) {
        let packs = self.catalog.purge(self.repository.system.now_ms(), self.keeps_base);
        self.add_garbage(&packs);
    }

    pub(crate) fn name_pack(&mut self) -> ObjectId {
        self.packs_named += 1;
        self.generation.object(self.packs_named)
    }

    pub(crate) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Steps 3 to 5, so that another writer can go on from here.
    pub(crate) async fn commit(&mut self) -> Result<(), Error> {
        let id = self.put_catalog(false).await?;
        list_as_highest(&self.repository, self.series, id).await?;
        // One a minute would add up. The one before stays, in case this one is damaged.
        let outdated = id.number().checked_sub(2).filter(|number| *number > 0);
        let outdated = outdated.map(|number| self.series.catalog(self.generation.object(number)));
        let packs = std::mem::take(&mut self.garbage).into_keys().map(|id| self.series.pack(id));
        // A store may refuse deletes, which must not stop backups. The next survey finds the rest.
        let _left = self.delete_all(packs.chain(outdated)).await;
        Ok(())
    }

    async fn put_catalog(&mut self, is_repeated: bool) -> Result<ObjectId, Error> {
        self.catalogs_put += 1;
        let id = self.generation.object(self.catalogs_put);
        let (name, repository) = (self.series.catalog(id), &self.repository);
        let frames = self.catalog.encode(is_repeated);
        let parts = seal_all(repository.secret(), &name, &*repository.system, frames);
        repository.store.put(&name, parts).await?;
        Ok(id)
    }

    /// Steps 3 to 5. The catalog is put twice, so that one damaged object loses no backup.
    ///
    /// # Errors
    /// [`Error::Superseded`], or the store's. The changes may count or not.
    pub async fn finish(mut self) -> Result<Finished, Error> {
        let now_ms = self.repository.system.now_ms();
        self.purge();
        let deferred = self.catalog.deferred(now_ms, self.keeps_base);
        let first = self.put_catalog(true).await?;
        let second = self.put_catalog(false).await?;
        let mut lower = list_as_highest(&self.repository, self.series, second).await?;
        lower.retain(|id| *id < first);
        let whole = catalogs(&lower).filter(|id| !self.damaged_catalogs.contains(id));
        let kept: Vec<ObjectId> = whole.rev().take(OLD_CATALOGS).collect();
        let old = lower.iter().filter(|id| !kept.contains(id)).map(|id| self.series.catalog(*id));
        let packs = self.garbage.keys().map(|id| self.series.pack(*id));
        let not_freed = self.delete_all(packs.chain(old)).await.err();
        Ok(Finished {
            catalog: self.catalog,
            freed_bytes: self.garbage.values().sum(),
            not_freed,
            keeps_versions: self.repository.store.keeps_versions(),
            deferred,
            missing_packs: self.missing_packs,
            // The commit has shown that the store is still this repository's.
            not_refreshed: self.repository.refresh().await.err(),
        })
    }

    async fn delete_all(&self, names: impl IntoIterator<Item = String>) -> Result<(), Error> {
        let mut names = names.into_iter().peekable();
        while names.peek().is_some() {
            self.repository.store.delete(names.by_ref().take(DELETES_MAX).collect()).await?;
        }
        Ok(())
    }
}
