//! Random histories of snapshots, clones and their moves, against a model of the volumes' groups
//! whose reports arrive late, twice or never.

use std::collections::{BTreeMap, BTreeSet};

use ballast_block::attributes::Attribute;
use ballast_block::{Level, NodeId, Sequence, SnapshotId, VolumeId};
use ballast_cluster::planner::changes::{Wish, plan, plan_for_clone};
use ballast_cluster::pools::PoolCommand;
use ballast_cluster::replicas::{self, ReplicaCommand, Stage};
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::trash::{self, Elapsed, TrashCommand};
use ballast_cluster::volumes::{Modification, ModifyVolume, Trashed, VolumeCommand};
use ballast_cluster::{
    CloneVolume, ClusterState, Command, CutReport, NodeBooted, PoolState, ReplicaState, Reply,
    RewritesApplied, RollbackVolume, SnapshotPhase, SnapshotsApplied, Source, Volume, VolumePhase,
};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::attributes::set;
use crate::changes::{all_well, approval, cancel, members};
use crate::common::snapshots::{
    clone_of, cut, delete, flatten, read, rise, rollback, snapshot_of, with_volume,
};
use crate::common::{CREATED_AT_MS, MIB, booted_with, create, pool_id};

#[derive(Clone, Copy, Debug)]
enum Step {
    Create,
    Snapshot,
    CloneSnapshot,
    CloneVolume,
    Write,
    Resize,
    Read,
    DeleteSnapshot,
    DeleteVolume,
    /// A leader commits what is open. Its report is sent, and may arrive at any time.
    Commit,
    Deliver,
    CommitAndDeliver,
    /// The pools make or remove a volume's replicas.
    Reconcile,
    LosePool,
    StartPool,
    ReplicasLeft,
    /// These three do nothing until the level has risen.
    Rollback,
    Flatten,
    EndRewrite,
    Rise,
    /// These too: an administrator asks for other replicas, or cancels that.
    Wish,
    Cancel,
    /// A leader takes the next step of its change, or gives its approval back.
    Advance,
    GiveBack,
    /// These too: a goal or a time for the trash, and what becomes of a volume in there.
    Modify,
    Trash,
}

fn step() -> impl Strategy<Value = Step> {
    use Step::*;
    let weights = [
        (Create, 1),
        (Snapshot, 6),
        (CloneSnapshot, 4),
        (CloneVolume, 4),
        (Write, 5),
        (Resize, 1),
        (Read, 1),
        (DeleteSnapshot, 3),
        (DeleteVolume, 2),
        (Commit, 3),
        (Deliver, 4),
        (CommitAndDeliver, 8),
        (Reconcile, 8),
        (LosePool, 1),
        (StartPool, 1),
        (ReplicasLeft, 1),
        (Rollback, 3),
        (Flatten, 4),
        (EndRewrite, 5),
        (Rise, 2),
        (Wish, 6),
        (Cancel, 1),
        (Advance, 12),
        (GiveBack, 1),
        (Modify, 5),
        (Trash, 2),
    ];
    let steps = weights.into_iter().flat_map(|(step, weight)| std::iter::repeat_n(step, weight));
    prop::sample::select(steps.collect::<Vec<_>>())
}

/// What a volume's log has.
#[derive(Default)]
struct Group {
    writes: u64,
    revision: u64,
    cuts: BTreeMap<SnapshotId, CutReport>,
    /// The number of its last rewrite, and whether that is a flatten; whether it has ended.
    rewrite: (u64, bool),
    has_ended: bool,
    flattened: Option<Sequence>,
}

struct World {
    state: ClusterState,
    groups: BTreeMap<VolumeId, Group>,
    reports: Vec<SnapshotsApplied>,
    ever_cut: BTreeSet<SnapshotId>,
    /// The number of the last volume or pool.
    number: u8,
}

impl World {
    fn apply(&mut self, command: Command) -> Reply {
        assert_eq!(Command::decode(&command.encode()).as_ref(), Ok(&command));
        let before = self.state.clone();
        let reply = self.state.apply(command.clone());
        let state = &self.state;
        assert_eq!(state.revision(), before.revision() + u64::from(*state != before), "{command}");
        assert!(!matches!(reply, Reply::Refused(_)) || *state == before, "{command}");
        let keeps = |(it, _): (&Volume, _)| !trash::is_purged(state, it.id);
        assert!(
            matches!(command, Command::Trash(_)) || trash::contents(&before).all(keeps),
            "{command}"
        );
        let mut twice = state.clone();
        twice.apply(command.clone());
        assert_eq!(twice, *state, "a repetition of {command} changed something");
        assert_eq!(state.check(), Ok(()), "{command:?}");
        let bytes = state.encode();
        assert_eq!(state.length_from(bytes.len()), Some(bytes.len()));
        assert_eq!(ClusterState::decode(&bytes).as_ref(), Ok(state));
        reply
    }

    /// What the cluster calls ready, every base among it, is in its group as it was cut.
    fn check_groups(&self) {
        for (volume, snapshot) in self.state.snapshots() {
            assert_ne!(snapshot.phase, SnapshotPhase::Lost);
            if snapshot.phase == SnapshotPhase::Ready {
                assert_eq!(self.groups[&volume.id].cuts[&snapshot.id].sequence, snapshot.sequence);
            }
        }
        for volume in self.state.volumes().filter(|it| it.phase == VolumePhase::Ready) {
            assert!(volume.part.replicas.len() <= volume.replica_count as usize, "{volume:?}");
            let mut cuts = self.groups.get(&volume.id).into_iter().flat_map(|it| it.cuts.keys());
            assert!(cuts.all(|id| volume.snapshots.get(*id).is_some()), "nobody would delete it");
            let Some(group) = self.groups.get(&volume.id) else { continue };
            if volume.founding_base().is_some() && volume.held().is_none() {
                let from = group.flattened.expect("its head reads the base");
                assert!(group.cuts.values().all(|it| it.sequence >= from), "a snapshot reads it");
            }
        }
    }

    fn commit(&mut self, volume: &Volume) -> Option<SnapshotsApplied> {
        let group = self.groups.entry(volume.id).or_default();
        let sequence = group.writes + u64::from(volume.founding_base().is_some());
        if volume.phase != VolumePhase::Ready {
            return None;
        }
        let (mut cuts, mut absent) = (Vec::new(), Vec::new());
        let is_newer = group.revision < volume.snapshot_revision;
        group.revision = volume.snapshot_revision;
        for open in volume.snapshots.open() {
            if open.phase == SnapshotPhase::Deleting {
                group.cuts.remove(&open.id);
                absent.push(open.id);
                continue;
            }
            if is_newer && !group.cuts.contains_key(&open.id) {
                assert!(self.ever_cut.insert(open.id), "{} is cut twice", open.id);
                group.cuts.insert(open.id, cut(open.id, sequence, volume.size_bytes));
            }
            cuts.push(group.cuts[&open.id].clone());
        }
        if let Some(number) = volume.rewrites.open().filter(|it| *it > group.rewrite.0) {
            group.rewrite = (number, volume.rewrites.rolling_back().is_none());
            group.has_ended = false;
        }
        let ended = if group.has_ended { group.rewrite.0 } else { 0 };
        let rewrites = RewritesApplied { ended, flattened: group.flattened };
        let (revision, ended) = (group.revision, volume.headless);
        Some(SnapshotsApplied {
            volume: volume.id,
            revision,
            cuts,
            absent,
            ended,
            rewrites: (self.state.level() >= Level(6)).then_some(rewrites),
            at_ms: CREATED_AT_MS,
        })
    }

    fn reconcile(&mut self, volume: &Volume) {
        let replicas: Vec<_> = self.state.all_replicas_of(volume.part.group_id).copied().collect();
        for ballast_cluster::Replica { id: replica, state, .. } in replicas {
            match state {
                ReplicaState::Creating if !volume.awaits_cut() => {
                    self.apply(Command::Replica(ReplicaCommand::Ready { replica }))
                }
                ReplicaState::Removing => {
                    self.apply(Command::Replica(ReplicaCommand::Removed { replica }))
                }
                _ => continue,
            };
        }
        self.apply(Command::Replica(ReplicaCommand::GroupFormed {
            group_id: volume.part.group_id,
        }));
    }

    /// Loses a pool, or with `restart` also starts another in its place.
    fn replace_pool(&mut self, pick: Index, restart: bool) {
        let pools: Vec<_> = self.state.pools().copied().collect();
        let lost = pools.iter().find(|pool| pool.state == PoolState::Lost).filter(|_| restart);
        let old = *lost.unwrap_or(pick.get(&pools));
        let replace =
            Command::Pool(PoolCommand::Replace { node: old.node, pool: old.id, guarded: false });
        if let (Reply::Replacing { member }, true) = (self.apply(replace), restart) {
            let Command::Pool(PoolCommand::Booted(it)) = booted_with(old.node.0, 0, 1, 1, 1 << 30)
            else {
                return;
            };
            let (pool, member) = (pool_id(self.number), Some(member));
            self.apply(Command::Pool(PoolCommand::Booted(NodeBooted {
                pool,
                member,
                level: self.state.level(),
                ..it
            })));
        }
    }

    /// The command of a step that is one, about the volume or snapshot that `pick` chooses.
    fn command(&self, step: Step, volume: &Volume, pick: Index) -> Option<Command> {
        let snapshots: Vec<SnapshotId> = self.state.snapshots().map(|(_, it)| it.id).collect();
        let snapshot = (!snapshots.is_empty()).then(|| *pick.get(&snapshots));
        let replicas = [Some(1), None, None, None, Some(3), None][usize::from(self.number % 6)];
        let clone = |source| CloneVolume { replicas, ..clone_of(source, self.number) };
        Some(match step {
            Step::Snapshot => snapshot_of(volume.id, &format!("s-{}", self.number % 8)),
            Step::CloneSnapshot => {
                Command::Snapshot(SnapshotCommand::CloneVolume(clone(Source::Snapshot(snapshot?))))
            }
            Step::CloneVolume => {
                Command::Snapshot(SnapshotCommand::CloneVolume(clone(Source::Volume(volume.id))))
            }
            Step::Resize => Command::Volume(VolumeCommand::Resize {
                volume: volume.id,
                size_bytes: volume.size_bytes + MIB,
            }),
            Step::Rollback | Step::Flatten if self.state.level() < Level(6) => return None,
            Step::Rollback => {
                let (owner, to) = self.state.snapshot(snapshot?)?;
                let plain = rollback(0, to.id, owner.rewrites.rollbacks());
                Command::Snapshot(SnapshotCommand::RollbackVolume(RollbackVolume {
                    volume: owner.id,
                    ..plain
                }))
            }
            Step::Flatten => flatten(volume.id.as_bytes()[0]),
            Step::Wish if self.state.level() >= Level(6) => {
                let from = NodeId(u32::from(self.number % 5) + 1);
                let counts = [1, 3, 5].map(Wish::Count);
                let wish = counts.get(usize::from(self.number % 7)).copied();
                let wish = wish.unwrap_or(Wish::Move { from, to: None });
                plan(&self.state, volume, wish, &all_well()).ok()??.command
            }
            Step::Cancel | Step::Advance | Step::GiveBack => self.step_of_change(step, pick)?,
            Step::Modify if self.state.level() >= Level(6) => {
                let replicas = [1, 3, 5].get(usize::from(self.number % 7)).copied();
                let to = Modification { replicas, ..set(Attribute::KeepDeleted, Some(60)) };
                Command::Volume(VolumeCommand::Modify(ModifyVolume {
                    volume: volume.id,
                    seen_revision: self.state.revision(),
                    to,
                }))
            }
            Step::Trash => Command::Trash(self.step_of_trash()?),
            Step::Read => read(snapshot?, "h"),
            Step::DeleteSnapshot => delete(snapshot?),
            Step::DeleteVolume => Command::Volume(VolumeCommand::Delete { volume: volume.id }),
            Step::Deliver if !self.reports.is_empty() => {
                Command::Snapshot(SnapshotCommand::Applied(pick.get(&self.reports).clone()))
            }
            Step::ReplicasLeft => {
                let left =
                    self.state.replicas_of(volume.part.group_id).filter(|it| it.state.may_serve());
                let members = left.map(|it| it.id).collect();
                Command::Replica(ReplicaCommand::Left { group_id: volume.part.group_id, members })
            }
            _ => return None,
        })
    }

    fn step_of_trash(&self) -> Option<TrashCommand> {
        let (kept, Trashed { deleted_at, counted_at, .. }) = trash::contents(&self.state).next()?;
        let volume = kept.id;
        Some(match self.number % 3 {
            0 => TrashCommand::Restore { volume, deleted_at, name: kept.name.clone() },
            1 => TrashCommand::Purge { volume, deleted_at },
            _ => TrashCommand::Count(vec![Elapsed { volume, counted_at, seconds: 40 }]),
        })
    }

    fn step_of_change(&self, step: Step, pick: Index) -> Option<Command> {
        let state = &self.state;
        let open: Vec<&Volume> = state.volumes().filter(|it| it.part.change().is_some()).collect();
        let volume = *(!open.is_empty()).then(|| pick.get(&open))?;
        let id = volume.id.as_bytes()[0];
        Some(match (step, volume.part.change()?.stage) {
            (Step::Cancel, _) => cancel(state, id),
            (_, Stage::Verifying) => volume.change_command(replicas::Step::Verified),
            (Step::GiveBack, _) => members(state, id, 1, false),
            (_, Stage::Filling) => approval(state, id, 1),
            (_, Stage::MovingClones) => {
                plan_for_clone(state, volume).unwrap_or(approval(state, id, 1))
            }
            (_, Stage::Switching) => members(state, id, 1, true),
            (_, Stage::Cancelled) => {
                let (voters, learners) =
                    (volume.part.replicas.iter().copied().collect(), [].into());
                volume.change_command(replicas::Step::Report {
                    term: 1,
                    index: 7,
                    voters,
                    learners,
                })
            }
        })
    }

    fn take(&mut self, step: Step, pick: Index) {
        self.number += 1;
        let volumes: Vec<Volume> = self.state.volumes().cloned().collect();
        if volumes.is_empty() || matches!(step, Step::Create) {
            self.apply(create(&format!("v-{}", self.number % 3), self.number, 3));
            return;
        }
        let volume = pick.get(&volumes);
        match step {
            Step::Write => self.groups.entry(volume.id).or_default().writes += 1,
            Step::Commit | Step::CommitAndDeliver => {
                let Some(report) = self.commit(volume) else { return };
                self.reports.push(report.clone());
                if matches!(step, Step::CommitAndDeliver) {
                    self.apply(Command::Snapshot(SnapshotCommand::Applied(report)));
                }
            }
            Step::EndRewrite => {
                let group = self.groups.entry(volume.id).or_default();
                if !std::mem::replace(&mut group.has_ended, true) && group.rewrite.1 {
                    group.writes += 1;
                    group.flattened.get_or_insert(Sequence(group.writes + 1));
                }
            }
            Step::Rise if self.state.level() < Level(6) => rise(&mut self.state, Level(6)),
            Step::Reconcile => self.reconcile(volume),
            Step::LosePool => self.replace_pool(pick, false),
            Step::StartPool => self.replace_pool(pick, true),
            _ => _ = self.command(step, volume, pick).map(|command| self.apply(command)),
        }
        self.check_groups();
    }

    /// Deletes all that users see. No group reports: it may have lost its majority.
    fn delete_all(&mut self, snapshots_first: bool) {
        let force = |(_, it): (_, &ballast_cluster::Snapshot)| {
            Command::Snapshot(SnapshotCommand::Delete { snapshot: it.id, force: true })
        };
        let volumes =
            self.state.volumes().map(|it| Command::Volume(VolumeCommand::Delete { volume: it.id }));
        let mut commands: Vec<Command> = volumes.chain(self.state.snapshots().map(force)).collect();
        // A snapshot that a rollback reads is deleted only after its volume.
        let rolls_back = self.state.volumes().any(|it| it.rewrites.rolling_back().is_some());
        if snapshots_first && !rolls_back {
            commands.reverse();
        }
        for command in commands {
            assert_eq!(self.apply(command), Reply::Done);
            let purge = |(it, kept): (&Volume, Trashed)| TrashCommand::Purge {
                volume: it.id,
                deleted_at: kept.deleted_at,
            };
            for purge in Vec::from_iter(trash::contents(&self.state).map(purge)) {
                self.apply(Command::Trash(purge));
            }
        }
        loop {
            let deleting = self.state.volumes().find(|it| it.phase == VolumePhase::Deleting);
            let Some(volume) = deleting.cloned() else { return };
            self.reconcile(&volume);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() })]

    #[test]
    fn bases_stay_while_needed_and_nothing_stays_after(
        steps in prop::collection::vec((step(), any::<Index>()), 1..200),
        nodes in prop::sample::select(vec![3, 5]),
    ) {
        let (groups, reports, ever_cut) = Default::default();
        let mut world = World { state: with_volume(nodes), groups, reports, ever_cut, number: 10 };
        for &(step, pick) in &steps {
            world.take(step, pick);
        }
        world.delete_all(steps.len().is_multiple_of(2));
        prop_assert_eq!(world.state.volumes().count() + world.state.replicas().count(), 0);
    }
}
