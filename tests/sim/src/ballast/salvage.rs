//! Reads the volumes out of a copy of a node's disk, as `ballast-inspect export` does.
//!
//! The copy has a machine of its own, so any damage may be done to it at any moment. What an export
//! calls certain must be right (guarantee **told-true**).

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;

use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::{BlockRange, GroupId, NodeId, ReplicaId, SnapshotId};
use ballast_env::Env;
use ballast_raft_store::replica::{ReadContent, Replica};
use ballast_raft_store::salvage::SalvagedPool;
use ballast_volume::offline::{OfflineVolume, ciphers_of, replay_log};

use super::digest::digest_of;
use super::keys::all_keys;
use super::{Ballast, ReplicaContents, parts_of, pool_of, volume_name};
use crate::env::disk::DiskImage;
use crate::machine::{Crash, MachineOptions};
use crate::world::World;

/// The machine that reads the copies.
const RESCUER: NodeId = NodeId(9_000);

/// Blocks that are read at once: a range of the extent map.
const STEP: u64 = 256;

/// Most blocks that are damaged in a copy.
const DAMAGED_MAX: u64 = 4;

/// A block of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exported {
    /// The digest of its bytes; 0 for zeroes.
    Certain(u64),
    /// It is in the image, with a warning.
    Doubtful(u64),
    /// It is not in the image.
    Missing,
}

/// The export of a volume or a snapshot.
#[derive(Debug)]
pub struct Export {
    /// The volume's name.
    pub name: String,
    /// The index of the last entry that the copy has.
    pub applied: u64,
    pub blocks: Vec<Exported>,
}

/// The exports of a pool, by replica and snapshot.
pub type Exports = BTreeMap<(ReplicaId, Option<SnapshotId>), Export>;

impl Ballast {
    /// Exports the volumes of one pool in `image`, after flipping a bit at each offset in `rot`.
    pub async fn export(
        &self,
        world: &World,
        image: &DiskImage,
        pool: PathBuf,
        rot: &[u64],
    ) -> Exports {
        let machine = world.machine(RESCUER);
        let machine =
            machine.unwrap_or_else(|| world.add_machine(RESCUER, MachineOptions::default()));
        world.disk(RESCUER).restore(Some(image));
        rot.iter().for_each(|offset| _ = world.disk(RESCUER).rot(&pool, *offset));
        let found = Rc::new(RefCell::new(None));
        let (answer, blocks_max) = (found.clone(), self.0.sizes.volume_blocks);
        machine.start(move |env| async move {
            answer.replace(Some(export_pool(&env.as_env(), pool, blocks_max).await));
            std::future::pending().await
        });
        loop {
            if let Some(exports) = found.take() {
                machine.crash(Crash::Kill);
                return exports;
            }
            world.sleep_ms(10).await;
        }
    }

    /// Exports a pool of a quiet node, as it is and with damage. `served` is what the node's
    /// replicas hold, which the oracle has checked.
    ///
    /// # Errors
    /// What an export has called certain wrongly.
    pub async fn check_exports(
        &self,
        world: &World,
        id: NodeId,
        served: &[ReplicaContents],
    ) -> Result<(), String> {
        let rng = world.rng("salvage", id.0.into());
        let pool = pool_of(*rng.pick(&self.shards().collect::<Vec<_>>()));
        let (image, parts) = (world.disk(id).image(), parts_of(&world.disk(id), &pool));
        let whole = self.export(world, &image, pool.clone(), &[]).await;
        for export in whole.iter().filter(|((_, of), _)| of.is_none()).map(|(_, export)| export) {
            let is_it = |it: &&ReplicaContents| {
                it.volume < self.0.sizes.volumes
                    && (volume_name(it.volume), it.applied) == (export.name.clone(), export.applied)
            };
            let certain = export.blocks.iter().try_fold(0, |all, block| match block {
                Exported::Certain(digest) => Some(all ^ digest),
                Exported::Doubtful(_) | Exported::Missing => None,
            });
            let right = served.iter().find(is_it).and_then(|it| it.digest);
            if certain.zip(right).is_some_and(|(certain, right)| certain != right) {
                return Err(format!(
                    "the export of {} from {id} is complete and wrong",
                    export.name
                ));
            }
        }
        let kinds = [&parts.pages, &parts.pages, &parts.heads, &parts.payload];
        let kinds = (0..rng.between(1, DAMAGED_MAX)).map(|_| *rng.pick(&kinds));
        // Most older blocks are dead.
        let late = kinds.map(|all| &all[all.len().saturating_sub(32)..]);
        let rot: Vec<u64> = late.filter(|it| !it.is_empty()).map(|it| *rng.pick(it)).collect();
        let damaged = self.export(world, &image, pool, &rot).await;
        agree(&whole, &damaged).map_err(|wrong| format!("{id} with rot at {rot:?}: {wrong}"))
    }
}

/// Checks that every block is the same in both, where both call it certain.
///
/// # Errors
/// The first block that differs.
pub fn agree(right: &Exports, other: &Exports) -> Result<(), String> {
    for (key, export) in other {
        let Some(right) = right.get(key) else { continue };
        let differs =
            |pair| matches!(pair, (&Exported::Certain(one), &Exported::Certain(two)) if one != two);
        if let Some(block) = export.blocks.iter().zip(&right.blocks).position(differs) {
            return Err(format!(
                "an export of {} {key:?} is certain of a wrong block {block}",
                export.name
            ));
        }
    }
    Ok(())
}

/// Checks that `after` has every block that `before` has, and doubts none that was certain.
///
/// # Errors
/// The first block of which less is known.
pub fn shows_no_less(before: &Exports, after: &Exports) -> Result<(), String> {
    for (key, export) in before {
        let blocks = after.get(key).map_or(&[][..], |it| &it.blocks);
        for (nth, &was) in export.blocks.iter().enumerate() {
            let is = blocks.get(nth).copied().unwrap_or(Exported::Missing);
            let is_less = match was {
                Exported::Certain(_) => is != was,
                Exported::Doubtful(_) => is == Exported::Missing,
                Exported::Missing => false,
            };
            if is_less {
                return Err(format!(
                    "block {nth} of {} {key:?} was {was:?}, is {is:?}",
                    export.name
                ));
            }
        }
    }
    Ok(())
}

async fn export_pool(env: &Env, path: PathBuf, blocks_max: u64) -> Exports {
    let Ok(pool) = SalvagedPool::open(env, &path).await else { return Exports::new() };
    let (mut volumes, mut exports) = (Vec::new(), Exports::new());
    // All logs first, because a clone reads through to another replica.
    for replica in pool.replicas().into_iter().filter(|it| it.group_id() != GroupId::CLUSTER) {
        volumes.extend(replay_log(&replica).await.ok().map(|volume| (replica, volume)));
    }
    for (replica, volume) in volumes {
        // The oldest and the newest snapshot only, to save time.
        let snapshots = replica.snapshots();
        let ends = [snapshots.iter().min_by_key(|it| it.1), snapshots.iter().max_by_key(|it| it.1)];
        let ends = ends.into_iter().map(|end| end.map(|(id, _)| *id));
        for snapshot in ends.chain([None]).collect::<BTreeSet<_>>() {
            let blocks = export_one(&replica, &volume, snapshot, blocks_max).await;
            let applied = volume.last.map_or(0, |id| id.index);
            exports.insert(
                (replica.id(), snapshot),
                Export { name: volume.name.clone(), applied, blocks },
            );
        }
    }
    exports
}

async fn export_one(
    replica: &Replica,
    volume: &OfflineVolume,
    snapshot: Option<SnapshotId>,
    blocks_max: u64,
) -> Vec<Exported> {
    let ciphers = ciphers_of(replica, all_keys());
    let is_in_doubt = !volume.doubts(replica, snapshot).is_empty();
    let (end, mut blocks) = (volume.size.div_ceil(BLOCK_SIZE_U64).min(blocks_max), Vec::new());
    for start in (0..end).step_by(STEP as usize) {
        let range = BlockRange::new(start, STEP.min(end - start) as u32);
        for part in volume.salvage(replica, &ciphers, snapshot, range).await {
            let is_certain = part.problem.is_none() && !is_in_doubt;
            for nth in 0..part.count as usize {
                let digest = part.content.as_ref().map(|content| match content {
                    ReadContent::Hole => 0,
                    ReadContent::Data(data) => {
                        digest_of(blocks.len() as u64, &data[nth * BLOCK_SIZE..][..BLOCK_SIZE])
                    }
                });
                let known = if is_certain { Exported::Certain } else { Exported::Doubtful };
                blocks.push(digest.map_or(Exported::Missing, known));
            }
        }
    }
    blocks
}
