//! Keeps what a new backup needs from being destroyed, in a store that locks versions of objects.
//!
//! The store locks each new object by itself. A backup also needs older ones, whose locks run out.
//! They are renewed all at once and for longer than is needed, and the catalog says until when. So
//! most backups make no request for this.

use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt, TryStreamExt};

use crate::error::Error;
use crate::limits::DAY_MS;
use crate::names::ObjectId;
use crate::repository::Repository;
use crate::writer::Writer;

/// Requests that renew a lock, under way together: some hundred a second at a distant store.
const RENEWALS_AT_ONCE: usize = 16;

/// Lowers the catalog's time to what holds for the packs that this writer is about to put.
pub(crate) fn allow_for_new_packs(writer: &mut Writer) {
    let Repository { store, system, .. } = &writer.repository;
    let of_new = store.locks().map_or(0, |locks| locks.time().renewed_until(system.now_ms()));
    let locked_ms = &mut writer.catalog.upkeep.locked_ms;
    *locked_ms = of_new.min(*locked_ms);
}

/// Renews the label, the keys and the newest backup's packs, if they may be free too early. A pack
/// without a first version of its length becomes damaged.
pub(crate) async fn renew(writer: &mut Writer) -> Result<(), Error> {
    let Writer { repository, catalog, series, .. } = writer;
    let (Some(locks), now_ms) = (repository.store.locks(), repository.system.now_ms()) else {
        return Ok(());
    };
    if catalog.upkeep.locked_ms >= now_ms + u64::from(locks.time().days) * DAY_MS {
        return Ok(());
    }
    let until_ms = locks.time().renewed_until(now_ms);
    let keys = repository.keys().await?.into_iter().chain([repository.key_in_use()]);
    let mut basics = Vec::from_iter(keys.flat_map(|key| key.copies()));
    basics.push(Repository::LABEL.to_owned());

    let (packs, folder) = (&mut catalog.packs, format!("{}/", series.packs()));
    let is_needed = |at: &u32| packs[*at as usize].is_in(catalog.last_number);
    let mut by_id = Vec::from_iter((0..packs.len() as u32).filter(is_needed));
    by_id.sort_unstable_by_key(|at| packs[*at as usize].id);
    let (mut is_kept, mut renewals) = (vec![false; by_id.len()], FuturesUnordered::new());
    let [label, keys, of_packs] =
        [Repository::LABEL, "keys/", &folder].map(|prefix| locks.first_versions(prefix));
    let mut versions = label.chain(keys).chain(of_packs);
    while let Some(version) = versions.try_next().await? {
        let id = version.name.strip_prefix(&folder).and_then(ObjectId::parse);
        match id.and_then(|id| by_id.binary_search_by_key(&id, |at| packs[*at as usize].id).ok()) {
            Some(nth) if version.bytes == u64::from(packs[by_id[nth] as usize].bytes) => {
                is_kept[nth] = true;
            }
            None if basics.contains(&version.name) => {}
            _ => continue,
        }
        if renewals.len() >= RENEWALS_AT_ONCE {
            renewals.try_next().await?;
        }
        renewals.push(locks.keep(version, until_ms));
    }
    renewals.try_collect::<()>().await?;
    for (at, is_kept) in by_id.iter().zip(&is_kept) {
        packs[*at as usize].is_damaged |= !is_kept;
    }
    // A check may find such a pack's newest version whole, so the next backup must look again.
    if !is_kept.contains(&false) {
        catalog.upkeep.locked_ms = until_ms;
    }
    Ok(())
}
