//! What the disks of a node with `join` hold, formatting those that are empty (guarantee
//! **never-format-data**), and enlarging the files that were made for it.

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
use crate::settings::Settings;

/// The node whose pool that is, if it is a pool of this cluster.
pub fn owner(config: &NodeConfig) -> Option<NodeId> {
    match pool::look(&config.pool) {
        Ok(Holds::Pool { cluster, node, .. }) if cluster == config.cluster => Some(node),
        _ => None,
    }
}

/// The node that has a pool in any but the first place.
pub fn further_owner(settings: &Settings) -> Option<NodeId> {
    settings.shards[1..].iter().find_map(owner)
}

/// The places in the settings of the shards that have no pool of this cluster.
pub(super) fn missing(settings: &Settings) -> Vec<usize> {
    (0..settings.shards.len()).filter(|&shard| owner(&settings.shards[shard]).is_none()).collect()
}

/// Fails if a shard's entry has a pattern that does not lead to one disk.
pub fn check_is_matched(settings: &Settings, shard: usize) -> Result<(), DaemonError> {
    let Some(problem) = settings.new_pools[shard].unmatched.clone() else { return Ok(()) };
    Err(DaemonError::Unmatched { pattern: settings.shards[shard].pool.clone(), problem })
}

/// Fails unless a shard's pool may be made without a command that names the disk.
pub fn check_is_empty(settings: &Settings, shard: usize) -> Result<(), DaemonError> {
    check_is_matched(settings, shard)?;
    let (config, create) = (&settings.shards[shard], settings.new_pools[shard].create);
    let path = &config.pool;
    let refuse = |problem: String| Err(DaemonError::NotFormatted { path: path.clone(), problem });
    match (path.exists(), create) {
        (false, Some(bytes)) if disk::folder_of(path).is_dir() => {
            let free = statvfs(disk::folder_of(path))
                .map_or(u64::MAX, |stats| stats.blocks_free() * stats.fragment_size());
            if free.saturating_add(disk::size(&pool::draft_of(path))) < bytes {
                return refuse(format!(
                    "its directory has only {} free: lower `size`",
                    show_size(free)
                ));
            }
        }
        (false, Some(_)) => return refuse("its directory is missing: mount or make it".into()),
        (false, None) => return refuse("it is not there: attach it, or correct its path".into()),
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
    for ((shard, config), new) in settings.numbered().zip(&settings.new_pools) {
        // A file that was cut short must not get its length back, or it would open.
        let is_due = |&bytes: &u64| {
            disk::size(&config.pool) < bytes
                && owner(config).is_some_and(|id| super::opens(config, id, shard))
        };
        if let Some(Err(error)) =
            new.create.filter(is_due).map(|bytes| enlarge(&config.pool, bytes))
        {
            tracing::warn!(path = ?config.pool, %error,
                "the pool's file is not enlarged: free space in its directory, or lower `size`");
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

pub(super) struct Obstacle {
    pub what: String,
    remedy: &'static str,
}

pub(super) fn obstacle(path: &Path, was_to_be_new: bool) -> Result<Option<Obstacle>, DaemonError> {
    const DESTROY: &str = "if nobody needs that, run `ballastd format`, or zero the disk";
    let found = |what: String, remedy| Ok(Some(Obstacle { what, remedy }));
    if is_attached(path) {
        return found("it is an attached volume, or lies on one".into(), "name a local disk");
    }
    if let holds @ (Holds::Pool { .. } | Holds::Remains) = pool::look(path)? {
        return found(
            format!("it holds {}", pool::describe(&holds)),
            "check `cluster` and the path",
        );
    }
    if was_to_be_new {
        return found("a file of that name exists, and is no pool".into(), "move it away");
    }
    match pool::probe(path) {
        Ok(None) => {}
        Ok(Some(signature)) => return found(format!("it holds {signature}"), DESTROY),
        Err(error) => {
            return found(format!("blkid can't check it ({error})"), "install util-linux");
        }
    }
    let looked = LinuxShard::run(async |env| is_empty(&env, path).await);
    match looked.flatten().map_err(DaemonError::file("open and read", path))? {
        true => Ok(None),
        false => found("it holds data, or what is left of a pool".into(), DESTROY),
    }
}

/// Whether a disk is a volume of Ballast, or lies on one.
pub(super) fn is_attached(path: &Path) -> bool {
    sysfs_folder(path).is_some_and(|folder| is_on_a_volume(&folder))
}

/// A block device's folder, without symbolic links: that of a partition lies in its disk's.
pub(super) fn sysfs_folder(path: &Path) -> Option<PathBuf> {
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
pub(super) fn format_missing(settings: &Settings, grant: &Grant) -> Result<(), DaemonError> {
    let missing = missing(settings);
    missing.iter().try_for_each(|&shard| check_is_empty(settings, shard))?;
    for shard in missing.into_iter().rev() {
        let (config, create) =
            (settings.shards[shard].with_id(grant.node), settings.new_pools[shard].create);
        let making = Making { create, grant: Some(grant), ..Making::default() };
        let make = if create.is_some() { pool::format_new_file } else { pool::format };
        let pool = make(&config, settings.numbers[shard], making)?;
        tracing::info!(%pool, path = ?config.pool, "formatted an empty disk");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attached_volumes_are_found_below_partitions_and_mappings() {
        let root = std::env::temp_dir().join(format!("ballast-sysfs-{}", std::process::id()));
        let at = |path| root.join(path);
        for folder in
            ["nbd0", "sda/device", "nvme1n1/device", "nvme1n1/p1/partition", "dm-0/slaves"]
        {
            fs::create_dir_all(at(folder)).unwrap();
        }
        fs::write(at("nvme1n1/device/model"), "Ballast   \n").unwrap();
        std::os::unix::fs::symlink(at("nvme1n1/p1"), at("dm-0/slaves/p1")).unwrap();
        let found = ["nbd0", "dm-0", "sda"].map(|device| is_on_a_volume(&at(device)));
        fs::remove_dir_all(&root).unwrap();
        assert_eq!(found, [true, true, false]);
    }
}
