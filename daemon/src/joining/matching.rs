//! Finds the disk of each entry of `[[disks]]` that has `match`: the one with the node's pool, or
//! else the only empty one. Writes nothing, and never chooses between two disks.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use ballast_node::config::NodeConfig;
use ballast_node::wipe::Holds;

use super::disks::{is_attached, obstacle, sysfs_folder};
use crate::error::DaemonError;
use crate::pool::{self, Making};
use crate::settings::Settings;

/// Puts a disk in the place of each pattern, or notes why there is none.
pub(super) fn choose_disks(settings: &mut Settings) {
    let shards = 0..settings.shards.len();
    let open = shards.filter(|&shard| settings.new_pools[shard].unmatched.is_some());
    let mut searches =
        Vec::from_iter(open.map(|shard| (shard, disks_of(&settings.shards[shard].pool))));
    // The narrow patterns go first, so that an entry can be added beside a wide one.
    searches.sort_by_key(|(shard, disks)| (disks.len(), Reverse(*shard)));
    for (shard, mut disks) in searches {
        let entries = settings.shards.iter().zip(&settings.new_pools);
        let placed = entries.filter(|(_, new)| new.unmatched.is_none());
        let taken = BTreeSet::from_iter(placed.map(|(config, _)| identity(&config.pool)));
        disks.retain(|disk| !taken.contains(&identity(disk)));
        let chosen = choose(&settings.shards[shard], &disks);
        settings.new_pools[shard].unmatched = chosen.as_ref().err().cloned();
        if let Ok(disk) = chosen {
            settings.shards[shard].pool = disk;
        }
    }
}

/// The disks and files that match, each by its first name. Attached volumes are left out: reading
/// one could wait for this very node.
fn disks_of(pattern: &Path) -> Vec<PathBuf> {
    let names = glob::glob(&pattern.to_string_lossy()).into_iter().flatten().flatten();
    let mut seen = BTreeSet::new();
    names
        .filter(|name| identity(name).is_some_and(|id| seen.insert(id)) && !is_attached(name))
        .collect()
}

/// What all names of a disk or file have in common; `None` for anything else.
fn identity(name: &Path) -> Option<(u64, Option<u64>)> {
    let found = name.metadata().ok()?;
    match found.file_type().is_block_device() {
        true => Some((found.rdev(), None)),
        false => found.is_file().then(|| (found.dev(), Some(found.ino()))),
    }
}

fn choose(config: &NodeConfig, disks: &[PathBuf]) -> Result<PathBuf, String> {
    let pools = disks.iter().filter_map(|disk| match pool::look(disk) {
        Ok(Holds::Pool { cluster, .. }) => Some((disk, Some(cluster))),
        Ok(Holds::Remains) => Some((disk, None)),
        _ => None,
    });
    let (own, others): (Vec<_>, Vec<_>) = pools.partition(|pool| pool.1 == Some(config.cluster));
    const REMEDY: &str = "narrow the pattern";
    // Beside another pool, an empty disk could start a second cluster or replace a last copy.
    match (&own[..], others.first()) {
        ([(disk, _)], _) => Ok(disk.to_path_buf()),
        ([_, _, ..], _) => Err(ambiguous("hold pools", own.iter().map(|(disk, _)| *disk))),
        ([], Some((disk, Some(cluster)))) => Err(format!(
            "{} holds a pool of cluster {cluster}. To use it, set `cluster` to that id. Otherwise \
             {REMEDY}",
            disk.display()
        )),
        ([], Some((disk, None))) => {
            Err(format!("{} holds {}; {REMEDY}", disk.display(), pool::describe(&Holds::Remains)))
        }
        ([], None) => only_empty(config, disks),
    }
}

fn only_empty(config: &NodeConfig, disks: &[PathBuf]) -> Result<PathBuf, String> {
    let (mut empty, mut reasons) = (Vec::new(), Vec::new());
    for disk in without_partitions(disks) {
        match why_unusable(config, disk).unwrap_or_else(|error| Some(error.to_string())) {
            Some(why) => reasons.push(format!("{}: {why}", disk.display())),
            None => empty.push(disk),
        }
    }
    match empty[..] {
        [disk] => Ok(disk.clone()),
        [_, _, ..] => Err(ambiguous("are empty", empty.into_iter())),
        [] if reasons.is_empty() => {
            Err("no free local disk has such a name: attach one, or correct the pattern".to_owned())
        }
        [] => Err(format!(
            "none is empty ({}): correct the pattern, or zero a disk that nobody needs",
            reasons.join("; ")
        )),
    }
}

/// Leaves out the partitions of disks that match too: even an empty one belongs to somebody.
fn without_partitions(disks: &[PathBuf]) -> impl Iterator<Item = &PathBuf> {
    let folders = BTreeSet::from_iter(disks.iter().filter_map(|disk| sysfs_folder(disk)));
    disks.iter().filter(move |disk| {
        sysfs_folder(disk)
            .is_none_or(|own| own.parent().is_none_or(|parent| !folders.contains(parent)))
    })
}

fn why_unusable(config: &NodeConfig, disk: &Path) -> Result<Option<String>, DaemonError> {
    if let Some(found) = obstacle(disk, false)? {
        return Ok(Some(found.what));
    }
    let config = NodeConfig { pool: disk.to_owned(), ..config.clone() };
    pool::check(&config, Making::default()).map(|()| None)
}

fn ambiguous<'a>(what: &str, disks: impl Iterator<Item = &'a PathBuf>) -> String {
    let names = Vec::from_iter(disks.map(|disk| disk.display().to_string())).join(", ");
    format!("several disks {what} ({names}): give each disk a pattern of its own in `disks`")
}
