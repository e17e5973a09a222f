//! The disks of a node with `join`: finding those that a pattern names, what they hold, formatting
//! those that are empty (guarantee **never-format-data**), and enlarging the files that were made
//! for it.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use ballast_block::NodeId;
use ballast_block::show::show_size;
use ballast_env::linux::LinuxShard;
use ballast_node::config::NodeConfig;
use ballast_node::offline::format::is_empty;
use ballast_node::offline::join::Grant;
use ballast_node::wipe::Holds;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statvfs::statvfs;

use crate::disk;
use crate::error::DaemonError;
use crate::pool::{self, Making};
use crate::settings::{Disk, Settings};

/// The node whose pool that is, if it is a pool of this cluster.
pub fn owner(config: &NodeConfig) -> Option<NodeId> {
    match pool::look(&config.pool) {
        Ok(Holds::Pool { cluster, node, .. }) if cluster == config.cluster => Some(node),
        _ => None,
    }
}

pub fn any_owner(settings: &Settings) -> Option<NodeId> {
    settings.configs().find_map(owner)
}

/// The node that has a pool in any but the first place.
pub fn further_owner(settings: &Settings) -> Option<NodeId> {
    settings.configs().skip(1).find_map(owner)
}

/// The disks that have no pool of this cluster.
pub fn missing(settings: &Settings) -> Vec<&Disk> {
    settings.disks.iter().filter(|disk| owner(&disk.config).is_none()).collect()
}

/// Fails if a disk's entry has a pattern that does not lead to one disk.
pub fn check_is_matched(disk: &Disk) -> Result<(), DaemonError> {
    let Some(problem) = disk.new.unmatched.clone() else { return Ok(()) };
    Err(DaemonError::Unmatched { pattern: disk.config.pool.clone(), problem })
}

/// Fails unless a disk's pool may be made without a command that names the disk.
pub fn check_is_empty(settings: &Settings, disk: &Disk) -> Result<(), DaemonError> {
    check_is_matched(disk)?;
    let (config, create) = (&disk.config, disk.new.create);
    let path = &config.pool;
    let refuse = |problem: String| Err(DaemonError::NotFormatted { path: path.clone(), problem });
    match (path.exists(), create) {
        (false, Some(bytes)) if disk::folder_of(path).is_dir() => {
            let free = statvfs(disk::folder_of(path))
                .map_or(u64::MAX, |stats| stats.blocks_free() * stats.fragment_size());
            if free.saturating_add(disk::size(&pool::draft_of(path))) < bytes {
                return refuse(format!(
                    "the directory has only {} free: lower `size`",
                    show_size(free)
                ));
            }
        }
        (false, Some(_)) => return Err(DaemonError::DirectoryMissing(path.clone())),
        (false, None) => {
            return refuse("the disk does not exist: attach it, or correct the path".into());
        }
        (true, _) => {
            if let Some(Obstacle { what, remedy }) = obstacle(path, create.is_some())? {
                return refuse(format!("{what}; {remedy}"));
            }
        }
    }
    pool::check_is_durable(settings, path)?;
    pool::check(config, Making { create, ..Making::default() })
}

/// Enlarges the pool files that are under their entries' `size`. One that can't be keeps serving.
pub fn enlarge_files(settings: &Settings) {
    for Disk { shard, config, new, .. } in &settings.disks {
        // A file that was cut short must not get its length back, or it would open.
        let is_due = |&bytes: &u64| {
            disk::size(&config.pool) < bytes
                && owner(config).is_some_and(|id| super::opens(config, id, *shard))
        };
        if let Some(Err(error)) =
            new.create.filter(is_due).map(|bytes| enlarge(&config.pool, bytes))
        {
            tracing::warn!(path = ?config.pool, %error,
                "cannot enlarge the pool's file: free space in its directory, or lower `size`");
        }
    }
}

fn enlarge(path: &Path, bytes: u64) -> std::io::Result<()> {
    let file = fs::File::options().write(true).open(path)?;
    let (has, found) = (file.metadata()?.len(), statvfs(path)?);
    let more = bytes.saturating_sub(has);
    // An allocation that fails keeps what it got, and would leave the file system full.
    if found.blocks_available() * found.fragment_size() < more {
        return Err(std::io::ErrorKind::StorageFull.into());
    }
    let [offset, length] = [has, more].map(|bytes| i64::try_from(bytes).unwrap_or(i64::MAX));
    fallocate(&file, FallocateFlags::empty(), offset, length)?;
    file.sync_all()
}

struct Obstacle {
    what: String,
    remedy: &'static str,
}

fn obstacle(path: &Path, was_to_be_new: bool) -> Result<Option<Obstacle>, DaemonError> {
    const DESTROY: &str = "if the data is not needed, run `ballastd format`, or zero the disk";
    let found = |what: String, remedy| Ok(Some(Obstacle { what, remedy }));
    if is_attached(path) {
        return found(
            "the disk is an attached volume, or is stored on one".into(),
            "name a local disk",
        );
    }
    if let holds @ (Holds::Pool { .. } | Holds::Remains) = pool::look(path)? {
        return found(
            format!("it holds {}", pool::describe(&holds)),
            "check `cluster` and the path",
        );
    }
    if was_to_be_new {
        return found("a file of that name exists and is not a pool".into(), "move the file away");
    }
    match pool::probe(path) {
        Ok(None) => {}
        Ok(Some(signature)) => return found(format!("it holds {signature}"), DESTROY),
        Err(error) => {
            return found(format!("blkid cannot check the disk ({error})"), "install util-linux");
        }
    }
    let looked = LinuxShard::run(async |env| is_empty(&env, path).await);
    match looked.flatten().map_err(DaemonError::file("open and read", path))? {
        true => Ok(None),
        false => found("it holds data that blkid does not recognise".into(), DESTROY),
    }
}

/// Whether a disk is a volume of Ballast, or lies on one.
fn is_attached(path: &Path) -> bool {
    sysfs_folder(path).is_some_and(|folder| is_on_a_volume(&folder))
}

/// A block device's folder, without symbolic links: that of a partition lies in its disk's.
fn sysfs_folder(path: &Path) -> Option<PathBuf> {
    let device =
        fs::metadata(path).ok().filter(|metadata| metadata.file_type().is_block_device())?.rdev();
    disk::sysfs_link(device).canonicalize().ok()
}

/// Whether a device is one that hosts attach, a partition of one, or mapped over one.
fn is_on_a_volume(device: &Path) -> bool {
    let Ok(device) = device.canonicalize() else { return false };
    let model = fs::read_to_string(device.join("device/model")).unwrap_or_default();
    let slaves = fs::read_dir(device.join("slaves")).into_iter().flatten().flatten();
    let whole = device.join("partition").exists().then(|| device.join(".."));
    model.starts_with("Ballast")
        || device.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"nbd"))
        || slaves.map(|slave| slave.path()).chain(whole).any(|below| is_on_a_volume(&below))
}

/// Makes the missing pools. The first one comes last, so that an interrupted node asks again.
pub fn format_missing(settings: &Settings, grant: &Grant) -> Result<(), DaemonError> {
    let missing = missing(settings);
    missing.iter().try_for_each(|disk| check_is_empty(settings, disk))?;
    for disk in missing.into_iter().rev() {
        let (config, create) = (disk.config.with_id(grant.node), disk.new.create);
        let making = Making { create, grant: Some(grant), ..Making::default() };
        let make = if create.is_some() { pool::format_new_file } else { pool::format };
        let pool = make(&config, disk.shard, making)?;
        tracing::info!(%pool, path = ?config.pool, "formatted an empty disk");
    }
    Ok(())
}

/// Puts a disk in the place of each pattern, or notes why there is none. That is the disk with the
/// node's pool, or else the only empty one. Writes nothing, and never chooses between two disks.
pub(super) fn choose_disks(all: &mut [Disk]) {
    let open = all.iter().enumerate().filter(|(_, entry)| entry.new.unmatched.is_some());
    let mut searches =
        Vec::from_iter(open.map(|(place, entry)| (place, disks_of(&entry.config.pool))));
    // The narrow patterns go first, so that an entry can be added beside a wide one.
    searches.sort_by_key(|(place, disks)| (disks.len(), Reverse(*place)));
    for (place, mut disks) in searches {
        let placed = all.iter().filter(|entry| entry.new.unmatched.is_none());
        let taken = BTreeSet::from_iter(placed.map(|entry| identity(&entry.config.pool)));
        disks.retain(|disk| !taken.contains(&identity(disk)));
        let Disk { config, new, .. } = &mut all[place];
        let chosen = choose(config, &disks);
        new.unmatched = chosen.as_ref().err().cloned();
        if let Ok(disk) = chosen {
            config.pool = disk;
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
            "{} holds a pool of cluster {cluster}. To use the pool, set `cluster` to that id. \
             Otherwise {REMEDY}",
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
            Err("no free local disk matches the pattern: attach a disk, or correct the pattern"
                .to_owned())
        }
        [] => Err(format!(
            "no matching disk is empty ({}): correct the pattern, or zero a disk that is not \
             needed",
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attached_volumes_are_found_below_partitions_and_mappings() {
        let root = tempfile::tempdir().unwrap();
        let at = |path| root.path().join(path);
        for folder in
            ["nbd0", "sda/device", "nvme1n1/device", "nvme1n1/p1/partition", "dm-0/slaves"]
        {
            fs::create_dir_all(at(folder)).unwrap();
        }
        fs::write(at("nvme1n1/device/model"), "Ballast   \n").unwrap();
        std::os::unix::fs::symlink(at("nvme1n1/p1"), at("dm-0/slaves/p1")).unwrap();
        let found = ["nbd0", "dm-0", "sda"].map(|device| is_on_a_volume(&at(device)));
        assert_eq!(found, [true, true, false]);
    }
}
