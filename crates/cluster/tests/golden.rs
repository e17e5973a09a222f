//! Pins the formats with frozen golden files. A changed encoding is a new format: keep reading the
//! old one, and add a file.

use std::assert_matches;
use std::collections::BTreeMap;

use crate::changes;
use crate::common::snapshots::{
    all_taken, asked, clone_of, cut, delete, delete_volume, end_rewrite, flatten, read,
    ready_clone, ready_snapshot, rollback, snapshot_of, volume, with_rewrites, with_volume,
};
use crate::common::{
    acquire, booted, booted_with, cluster_of, cluster_of_shards, create, forced, of_volume,
    on_shard, pool_id, preferring, ready_volume, register, release, report, seen, volume_id,
};
use crate::disks::{FAILING, SLOW, on};
use ballast_block::checksum::crc32;
use ballast_block::{DiskClass, Epoch, GroupId, Level, NodeId, ReplicaId, Sequence, SnapshotId};
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::nodes::RosterCommand;
use ballast_cluster::notices::{Event, Notice};
use ballast_cluster::pools::{DiskChange, PoolCommand};
use ballast_cluster::replicas::{Motive, ReplicaCommand, Step};
use ballast_cluster::snapshots::SnapshotCommand;
use ballast_cluster::stops::StopCommand;
use ballast_cluster::volumes::VolumeCommand;
use ballast_cluster::{
    AcquireLease, CloneVolume, ClusterCommand, ClusterState, Code, Command, CommandError,
    CreateSnapshot, CutReport, Error, LeaseMode, NodeBooted, PoolStart, PoolState, READER_VERSION,
    Reply, RewritesApplied, RollbackVolume, SnapshotContent, SnapshotsApplied, Source, StateError,
};

const COMMANDS: &str = include_str!("golden/commands-v1.txt");
const COMMANDS_2: &str = include_str!("golden/commands-v2.txt");
const COMMANDS_3: &str = include_str!("golden/commands-v3.txt");
const COMMANDS_4: &str = include_str!("golden/commands-v4.txt");
const COMMANDS_5: &str = include_str!("golden/commands-v5.txt");
const COMMANDS_6: &str = include_str!("golden/commands-v6.txt");
const COMMANDS_7: &str = include_str!("golden/commands-v7.txt");
const COMMANDS_8: &str = include_str!("golden/commands-v8.txt");
const COMMANDS_9: &str = include_str!("golden/commands-v9.txt");
const COMMANDS_10: &str = include_str!("golden/commands-v10.txt");
const COMMANDS_11: &str = include_str!("golden/commands-v11.txt");
const REPLIES: &str = include_str!("golden/replies-v1.txt");
const REPLIES_2: &str = include_str!("golden/replies-v2.txt");
const REPLIES_4: &str = include_str!("golden/replies-v4.txt");
const REPLIES_10: &str = include_str!("golden/replies-v10.txt");
const STATE: &str = include_str!("golden/state-v1.txt");
const STATE_3: &str = include_str!("golden/state-v3.txt");
const STATE_4: &str = include_str!("golden/state-v4.txt");
const STATE_6: &str = include_str!("golden/state-v6.txt");
const CHANGES_11: &str = include_str!("golden/changes-v11.txt");
const ROSTER_11: &str = include_str!("golden/roster-v11.txt");
const UPKEEP_11: &str = include_str!("golden/upkeep-v11.txt");
const DISKS_11: &str = include_str!("golden/disks-v11.txt");
const PLANNER_11: &str = include_str!("golden/planner-v11.txt");
const STATE_7: &str = include_str!("golden/state-v7.txt");
const STATE_10: &str = include_str!("golden/state-v10.txt");
const STATE_11: &str = include_str!("golden/state-v11.txt");

fn one_of_each() -> Vec<Command> {
    vec![
        register(2),
        booted(2, 7, 0x1122_3344_5566_7788, 1 << 40),
        report(2, PoolState::Failed, 1 << 40, 1 << 39),
        create("pvc-1", 3, 3),
        Command::Replica(ReplicaCommand::Ready { replica: ReplicaId(1001) }),
        Command::Replica(ReplicaCommand::GroupFormed { group_id: GroupId(1) }),
        Command::Volume(VolumeCommand::Resize { volume: volume_id(3), size_bytes: 1 << 30 }),
        Command::Volume(VolumeCommand::Delete { volume: volume_id(3) }),
        Command::Replica(ReplicaCommand::Removed { replica: ReplicaId(1001) }),
    ]
}

/// Nodes, pools and replicas in every state, volumes in every phase.
fn one_of_everything() -> ClusterState {
    let mut state = cluster_of(3);
    state.apply(register(4));
    ready_volume(&mut state, "ready", 1, 3);
    state.apply(create("creating", 2, 1));
    let deleting = ready_volume(&mut state, "deleting", 3, 3);
    state.apply(Command::Volume(VolumeCommand::Delete { volume: deleting.id }));
    state.apply(Command::Replica(ReplicaCommand::Removed { replica: deleting.part.replicas[0] }));
    state.apply(report(2, PoolState::Lost, 1 << 30, 1 << 20));
    state.apply(booted_with(3, 33, 1, 9, 1 << 30));
    state.apply(report(33, PoolState::Failed, 1 << 30, 1 << 10));
    state
}

/// The commands of reader version 2.
fn one_of_each_2() -> Vec<Command> {
    let Command::Pool(PoolCommand::Booted(mut booted)) =
        booted(2, 7, 0x1122_3344_5566_7788, 1 << 40)
    else {
        unreachable!()
    };
    (booted.settled, booted.settled_boot, booted.offered) = (0x0102_0304, 6, 0x0506_0708);
    booted.member = Some(ReplicaId(1007));
    vec![
        Command::Pool(PoolCommand::Booted(booted)),
        Command::Pool(PoolCommand::Replace { node: NodeId(2), pool: pool_id(2), guarded: false }),
        Command::Replica(ReplicaCommand::Replace { replica: ReplicaId(1001) }),
    ]
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(line: &str) -> Vec<u8> {
    let digit = |at| u8::from_str_radix(&line[at..at + 2], 16).expect("hex digits");
    (0..line.len()).step_by(2).map(digit).collect()
}

/// Released versions stamp a record with a reader version from 1 up. This one begins at that of the
/// first level, which all of them read. The stamp is a record's first field.
fn restamped(record: &str) -> Vec<u8> {
    let mut bytes = unhex(record);
    assert_eq!(bytes[0], 0x08, "the tag of field 1");
    bytes[1] = bytes[1].max(Level::FIRST.reader_version() as u8);
    bytes
}

fn command_as_written_now(line: &str) -> String {
    let (name, record) = line.split_once(' ').expect("name and bytes");
    format!("{name} {}\n", hex(&restamped(record)))
}

/// A state begins with 8 bytes of magic and 4 of its record's checksum.
fn state_as_written_now(golden: &str) -> String {
    let record = restamped(&golden[24..]);
    [&golden[..16], &hex(&crc32(&record).to_le_bytes()), &hex(&record)].concat()
}

fn compare_commands(golden: &str, now: Vec<Command>) {
    // Build the whole file, so that a failure prints the contents to save for a new format.
    let file: String =
        now.iter().map(|it| format!("{} {}\n", it.name(), hex(&it.encode()))).collect();
    assert_eq!(golden.lines().map(command_as_written_now).collect::<String>(), file);
    for (line, command) in golden.lines().zip(now) {
        let (_, bytes) = line.split_once(' ').expect("name and bytes");
        assert_eq!(Command::decode(&unhex(bytes)), Ok(command));
    }
}

/// For a file with commands, an empty line, and the state after them.
pub fn compare_both(golden: &str, commands: Vec<Command>, state: ClusterState) {
    let lines: String =
        commands.iter().map(|it| format!("{} {}\n", it.name(), hex(&it.encode()))).collect();
    assert_eq!(golden, format!("{lines}\n{}\n", hex(&state.encode())));
    let (of_commands, of_state) = golden.trim().split_once("\n\n").unwrap();
    compare_commands(of_commands, commands);
    assert_eq!(ClusterState::decode(&unhex(of_state)), Ok(state));
}

#[test]
fn commands_v1() {
    compare_commands(COMMANDS, one_of_each());
}

#[test]
fn commands_v2() {
    compare_commands(COMMANDS_2, one_of_each_2());
}

/// Reader version 3: shards other than 0.
#[test]
fn commands_v3() {
    let booted = on_shard(1, booted(2, 7, 0x1122_3344_5566_7788, 1 << 40));
    let Command::Pool(PoolCommand::Booted(older)) = booted_with(2, 2, 7, 5, 1 << 40) else {
        unreachable!()
    };
    let told = Some(PoolStart { boot_counter: 9, incarnation: 0x1122_3344 });
    let older = Command::Pool(PoolCommand::Booted(NodeBooted { told, ..older }));
    compare_commands(COMMANDS_3, vec![booted, older]);
}

/// Reader version 4: leases and preferred nodes.
#[test]
fn commands_v4() {
    let reader = AcquireLease { read_only: true, ..acquire(3, "n2", LeaseMode::Readers) };
    let commands = vec![
        preferring(&[3, 1], create("pvc-1", 3, 3)),
        Command::Lease(LeaseCommand::Acquire(of_volume(acquire(
            3,
            "n1",
            LeaseMode::SingleNodeWriter,
        )))),
        Command::Lease(LeaseCommand::Acquire(of_volume(forced(reader, "n1 burnt down")))),
        release(3, "n1", 0),
        release(3, "n1", 7),
    ];
    compare_commands(COMMANDS_4, commands);
}

/// Reader version 5: guarded pool replacement and absent nodes.
#[test]
fn commands_v5() {
    let guarded =
        Command::Pool(PoolCommand::Replace { node: NodeId(2), pool: pool_id(2), guarded: true });
    let Command::Volume(VolumeCommand::Create(mut create)) = create("pvc-1", 3, 3) else {
        unreachable!()
    };
    create.absent = vec![NodeId(3), NodeId(1)];
    let commands = vec![guarded, Command::Volume(VolumeCommand::Create(create))];
    compare_commands(COMMANDS_5, commands);
}

/// Reader version 6: cluster-wide epochs, and lease commands that are conditional on a revision.
#[test]
fn commands_v6() {
    let acquire = Command::Lease(LeaseCommand::Acquire(acquire(3, "n1", LeaseMode::Writers)));
    let commands = vec![
        acquire.clone(),
        seen(0, acquire.clone()),
        seen(7, acquire),
        seen(0, release(3, "n1", 0)),
        seen(7, release(3, "n1", 9)),
    ];
    assert!(commands.iter().all(|command| command.min_reader() == 6));
    compare_commands(COMMANDS_6, commands);
}

/// Raises `cluster_of(3)` to level 2, naming the starts of all its pools.
fn risen() -> Command {
    let start = |node| PoolStart { boot_counter: 1, incarnation: u64::from(node) };
    let starts: BTreeMap<_, _> = (1..=3).map(|node| (pool_id(node), start(node))).collect();
    Command::Cluster(ClusterCommand::RaiseLevel { to: Level(2), starts })
}

/// Reader version 7 (level 2): raising the level, a starting pool's level, and recovery.
#[test]
fn commands_v7() {
    let Command::Pool(PoolCommand::Booted(booted)) = booted(2, 7, 5, 1 << 40) else {
        unreachable!()
    };
    let start = Command::Pool(PoolCommand::Booted(NodeBooted { level: Level(2), ..booted }));
    assert_eq!((risen().min_reader(), start.min_reader()), (7, 6), "older programs ignore it");
    let recover = Command::Cluster(ClusterCommand::Recover {
        generation: 2,
        lost: [pool_id(1), pool_id(2)].into(),
    });
    let members = [ReplicaId(1001), ReplicaId(1004)].into();
    let left = Command::Replica(ReplicaCommand::Left { group_id: GroupId(3), members });
    assert_eq!((recover.min_reader(), left.min_reader()), (7, 7));
    compare_commands(COMMANDS_7, vec![risen(), start, recover, left]);
}

const SNAPSHOT: SnapshotId = SnapshotId(uuid::Uuid::from_bytes([7; 16]));

/// Reader version 8 (level 3): snapshots, and the reports of their groups.
#[test]
fn commands_v8() {
    let holding = |content| CutReport { content, ..cut(SNAPSHOT, 9, 1 << 30) };
    let cuts = vec![
        cut(SNAPSHOT, 9, 1 << 30),
        holding(SnapshotContent::Raw),
        holding(SnapshotContent::Blank),
    ];
    let (volume, absent) = (volume_id(3), vec![SNAPSHOT]);
    let commands = vec![
        snapshot_of(volume, "nightly"),
        Command::Snapshot(SnapshotCommand::Delete { snapshot: SNAPSHOT, force: true }),
        Command::Snapshot(SnapshotCommand::Applied(SnapshotsApplied {
            volume,
            revision: 4,
            cuts,
            absent,
            ended: true,
            at_ms: 5,
            rewrites: None,
        })),
        Command::Snapshot(SnapshotCommand::Doubt { volume }),
    ];
    assert!(commands.iter().all(|command| command.min_reader() == 8));
    compare_commands(COMMANDS_8, commands);
}

/// Reader version 9 (level 4): readers of snapshots.
#[test]
fn commands_v9() {
    let (host, epoch) = ("n1".to_owned(), Epoch::new(9));
    let release = Command::Lease(LeaseCommand::ReleaseSnapshot {
        snapshot: SNAPSHOT,
        host,
        epoch,
        seen_revision: None,
    });
    let commands = vec![read(SNAPSHOT, "n1"), release];
    assert!(commands.iter().all(|command| command.min_reader() == 9));
    compare_commands(COMMANDS_9, commands);
}

/// Reader version 10 (level 5): clones.
#[test]
fn commands_v10() {
    let full = CloneVolume {
        size_bytes: Some(1 << 30),
        replicas: Some(1),
        preferred: vec![NodeId(2)],
        absent: vec![NodeId(3)],
        ..clone_of(Source::Volume(volume_id(3)), 4)
    };
    let commands = [clone_of(Source::Snapshot(SNAPSHOT), 4), full]
        .map(|command| Command::Snapshot(SnapshotCommand::CloneVolume(command)));
    assert!(commands.iter().all(|command| command.min_reader() == 10));
    compare_commands(COMMANDS_10, commands.into());
}

/// Snapshots in every phase and listing, a reader, clones with each start, a headless volume.
fn one_of_each_snapshot() -> ClusterState {
    let mut state = with_volume(3);
    let [blank, base, leased, lost] = [("blank", 0), ("base", 7), ("leased", 8), ("lost", 9)]
        .map(|(name, sequence)| ready_snapshot(&mut state, 1, name, sequence));
    let report = SnapshotsApplied { absent: vec![lost], ..all_taken(&volume(&state, 1), 0) };
    ready_clone(&mut state, blank, 2);
    ready_clone(&mut state, base, 3);
    let awaiting =
        Command::Snapshot(SnapshotCommand::CloneVolume(clone_of(Source::Volume(volume_id(3)), 4)));
    let rest = [read(leased, "n1"), delete(blank), delete(base), delete_volume(1), awaiting];
    for command in [Command::Snapshot(SnapshotCommand::Applied(report))].into_iter().chain(rest) {
        assert!(!matches!(state.apply(command), Reply::Refused(_)));
    }
    state
}

#[test]
fn state_v10() {
    let state = one_of_each_snapshot();
    let golden: String = STATE_10.lines().collect();
    assert_eq!(state_as_written_now(&golden), hex(&state.encode()));
    assert_eq!(ClusterState::decode(&unhex(&golden)), Ok(state));
}

/// Reader version 11: rewrites, the times of cuts, absent nodes, guarded leases of snapshots.
#[test]
fn commands_v11() {
    let Command::Snapshot(SnapshotCommand::Create(plain)) = snapshot_of(volume_id(3), "s") else {
        unreachable!()
    };
    let applied = all_taken(&volume(&with_volume(3), 1), 0);
    let rewrites = Some(RewritesApplied { ended: 4, flattened: Some(Sequence(9)) });
    let cuts = vec![CutReport { at_ms: Some(77), ..cut(SNAPSHOT, 7, 1 << 30) }];
    let (snapshot, host, seen_revision) = (SNAPSHOT, || "backup".to_owned(), Some(5));
    let forced = RollbackVolume { force: true, skip_damaged: true, ..rollback(3, SNAPSHOT, 2) };
    let commands = vec![
        Command::Snapshot(SnapshotCommand::RollbackVolume(forced)),
        flatten(3),
        Command::Snapshot(SnapshotCommand::Create(CreateSnapshot {
            absent: vec![NodeId(3)],
            ..plain
        })),
        Command::Snapshot(SnapshotCommand::Applied(SnapshotsApplied {
            rewrites,
            ..applied.clone()
        })),
        Command::Snapshot(SnapshotCommand::Applied(SnapshotsApplied { cuts, ..applied })),
        Command::Lease(LeaseCommand::AcquireSnapshot {
            snapshot,
            host: host(),
            at_ms: 1,
            seen_revision,
        }),
        Command::Lease(LeaseCommand::ReleaseSnapshot {
            snapshot,
            host: host(),
            epoch: None,
            seen_revision,
        }),
    ];
    assert!(commands.iter().all(|command| command.min_reader() == 11));
    compare_commands(COMMANDS_11, commands);
}

/// A rollback that runs, and clones that are flattened and being flattened.
#[test]
fn state_v11() {
    let mut state = with_rewrites(3);
    let base = ready_snapshot(&mut state, 1, "base", 7);
    for id in [2, 3] {
        ready_clone(&mut state, base, id);
        state.apply(flatten(id));
    }
    end_rewrite(&mut state, 2, 9);
    state.apply(Command::Snapshot(SnapshotCommand::RollbackVolume(rollback(1, base, 0))));
    let golden: String = STATE_11.lines().collect();
    assert_eq!(golden, hex(&state.encode()));
    assert_eq!(ClusterState::decode(&unhex(&golden)), Ok(state));
}

#[test]
fn changes_v11() {
    let mut state = with_rewrites(5);
    changes::begin(&mut state, 1, changes::to(3, 4));
    changes::switch(&mut state, 1);
    let begin = Step::Begin {
        add: vec![pool_id(5)],
        drop: vec![ReplicaId(1000)],
        bytes: 7,
        motive: Motive::Asked,
        skip_verify: false,
    };
    let mut commands = vec![state.find_volume("data").unwrap().change_command(begin)];
    let steps: [fn(&ClusterState) -> Command; 3] = [
        |it| changes::approval(it, 1, 2),
        |it| changes::members(it, 1, 3, false),
        |it| changes::cancel(it, 1),
    ];
    state.apply(commands[0].clone());
    for step in steps {
        commands.push(step(&state));
        changes::take(&mut state, step);
    }
    compare_both(CHANGES_11, commands, state);
}

#[test]
fn roster_v11() {
    use crate::roster::{cordon, join, leave, remove, voters};
    let mut state = with_rewrites(5);
    let commands = vec![
        join("new", 8),
        cordon(3, true),
        voters(&[1, 2, 3]),
        leave(4, true),
        leave(5, false),
        remove(5),
    ];
    commands.iter().for_each(|command| drop(state.apply(command.clone())));
    compare_both(ROSTER_11, commands, state);
}

#[test]
fn stand_in_v11() {
    let mut state = crate::common::cluster_of_shards(1, 2);
    crate::common::snapshots::rise(&mut state, ballast_block::Level(6));
    let command = Command::Roster(ballast_cluster::nodes::RosterCommand::StandIn(NodeId(1)));
    state.apply(command.clone());
    compare_both(include_str!("golden/stand-in-v11.txt"), vec![command], state);
}

#[test]
fn upkeep_v11() {
    use crate::stops::{end, grant, returned};
    let mut state = with_rewrites(3);
    let chosen = StopCommand::ChooseLeader { volume: volume_id(1), node: Some(NodeId(2)) };
    let commands = vec![grant(&state, &[1], 9), end(1, 8), returned(1, 7), Command::Stop(chosen)];
    commands.iter().for_each(|command| drop(state.apply(command.clone())));
    compare_both(UPKEEP_11, commands, state);
}

#[test]
fn planner_v11() {
    let mut state = with_rewrites(5);
    let (add, drop) = (vec![pool_id(5)], vec![ReplicaId(1000)]);
    let commands = vec![
        Command::Roster(RosterCommand::Drain(NodeId(1))),
        volume(&state, 1).change_command(Step::Begin {
            add,
            drop,
            bytes: 7,
            motive: Motive::Drain,
            skip_verify: false,
        }),
        Command::Roster(RosterCommand::PausePlanner(true)),
        Command::Notice(Notice::Record(Event {
            at_ms: 9,
            by: "n1".into(),
            text: "it is up".into(),
        })),
        Command::Notice(Notice::Mute { code: "node-down".into(), until_ms: 9 }),
    ];
    commands.iter().for_each(|command| _ = state.apply(command.clone()));
    compare_both(PLANNER_11, commands, state);
}

#[test]
fn disks_v11() {
    let mut state = with_rewrites(3);
    let [nvme, ssd, hdd] = [DiskClass::Nvme, DiskClass::Ssd, DiskClass::Hdd].map(DiskChange::Class);
    let changes = [
        (1, nvme),
        (2, ssd),
        (3, hdd),
        (1, DiskChange::Retired(false)),
        (2, SLOW),
        (3, FAILING),
        (3, DiskChange::Retired(true)),
    ];
    let mut commands = Vec::from_iter(
        changes.map(|(pool, it)| Command::Pool(PoolCommand::Disk(pool_id(pool), it))),
    );
    commands.push(on(DiskClass::Nvme, create("fast", 2, 1)));
    let clone = clone_of(Source::Volume(volume_id(2)), 3);
    commands.push(Command::Snapshot(SnapshotCommand::CloneVolume(CloneVolume {
        disks: Some(DiskClass::Nvme),
        ..clone
    })));
    assert!(commands.iter().all(|command| command.min_reader() == 11));
    commands.iter().for_each(|command| _ = state.apply(command.clone()));
    compare_both(DISKS_11, commands, state);
}

#[test]
fn replies_v10() {
    let mut state = one_of_each_snapshot();
    let leased = asked(state.apply(snapshot_of(volume_id(1), "leased")));
    let refusal =
        Error { code: Code::OutOfRange, reason: Default::default(), message: "small".to_owned() };
    let replies =
        [Reply::Snapshot(leased), Reply::Volume(volume(&state, 4)), Reply::Refused(refusal)];
    let now: String = replies.iter().map(|reply| hex(&reply.encode()) + "\n").collect();
    assert_eq!(REPLIES_10, now);
    for (line, reply) in REPLIES_10.lines().zip(replies) {
        assert_eq!(Reply::decode(&unhex(line)), Ok(reply));
    }
}

#[test]
fn replies_v1() {
    let mut state = cluster_of(3);
    let rolled_back = Reply::PoolRolledBack {
        pool: pool_id(7),
        known: 5,
        reported: 4,
        lost: vec![ReplicaId(1000)],
    };
    let message = "pool is gone".to_owned();
    let refusal = Error { code: Code::NotFound, reason: Default::default(), message };
    let volume = state.apply(create("pvc-1", 3, 3));
    let replies = [Reply::Done, volume, rolled_back, Reply::Refused(refusal)];
    let now: String = replies.iter().map(|reply| hex(&reply.encode()) + "\n").collect();
    assert_eq!(REPLIES, now);
    for (line, reply) in REPLIES.lines().zip(replies) {
        assert_eq!(Reply::decode(&unhex(line)), Ok(reply));
    }
}

#[test]
fn state_v1() {
    let state = one_of_everything();
    let golden: String = STATE.lines().collect();
    assert_eq!(state_as_written_now(&golden), hex(&state.encode()));
    assert_eq!(ClusterState::decode(&unhex(&golden)), Ok(state));
}

#[test]
fn replies_v2() {
    let mut state = cluster_of_shards(3, 2);
    state.apply(create("pvc-1", 3, 3));
    let volume = state.apply(create("pvc-2", 4, 3));
    let known = PoolStart { boot_counter: 9, incarnation: 0x1122_3344 };
    let replies = [Reply::Abandoned, volume, Reply::PoolOlder { known }];
    let now: String = replies.iter().map(|reply| hex(&reply.encode()) + "\n").collect();
    assert_eq!(REPLIES_2, now);
    for (line, reply) in REPLIES_2.lines().zip(replies) {
        assert_eq!(Reply::decode(&unhex(line)), Ok(reply));
    }
}

#[test]
fn state_v3() {
    let mut state = cluster_of_shards(3, 2);
    ready_volume(&mut state, "first", 1, 3);
    ready_volume(&mut state, "second", 2, 3);
    let golden: String = STATE_3.lines().collect();
    assert_eq!(state_as_written_now(&golden), hex(&state.encode()));
    assert_eq!(ClusterState::decode(&unhex(&golden)), Ok(state));
}

/// Leases of every mode, a forced one, and a volume whose only one was released.
fn one_of_each_lease(asked: fn(AcquireLease) -> AcquireLease) -> ClusterState {
    use LeaseMode::*;
    let mut state = cluster_of(3);
    let modes = [SingleNodeWriter, SingleNodeMultiWriter, SingleNodePublisher, Readers, Writers];
    for (id, mode) in (1..).zip(modes) {
        ready_volume(&mut state, &format!("v-{id}"), id, 1);
        for host in ["n2", "n1"] {
            let lease = forced(acquire(id, host, mode), "n2 is cut off");
            state.apply(Command::Lease(LeaseCommand::Acquire(asked(lease))));
        }
    }
    ready_volume(&mut state, "released", 6, 1);
    let read_only = AcquireLease { read_only: true, ..acquire(6, "n1", SingleNodeWriter) };
    state.apply(Command::Lease(LeaseCommand::Acquire(asked(read_only))));
    state.apply(release(6, "n1", 0));
    state
}

#[test]
fn state_v4() {
    let state = one_of_each_lease(of_volume);
    assert_eq!(state.volumes().map(|it| it.leases.len()).collect::<Vec<_>>(), [1, 1, 1, 2, 2, 0]);
    let golden: String = STATE_4.lines().collect();
    assert_eq!(state_as_written_now(&golden), hex(&state.encode()));
    assert_eq!(ClusterState::decode(&unhex(&golden)), Ok(state));
}

#[test]
fn state_v6() {
    let state = one_of_each_lease(|asked| asked);
    let golden: String = STATE_6.lines().collect();
    assert_eq!(state_as_written_now(&golden), hex(&state.encode()));
    assert_eq!(ClusterState::decode(&unhex(&golden)), Ok(state));
}

#[test]
fn state_v7() {
    let mut state = cluster_of(3);
    assert_eq!(state.apply(risen()), Reply::Done);
    let golden: String = STATE_7.lines().collect();
    assert_eq!(state_as_written_now(&golden), hex(&state.encode()));
    assert_eq!(ClusterState::decode(&unhex(&golden)), Ok(state));
}

#[test]
fn replies_v4() {
    let state = one_of_each_lease(of_volume);
    let leased = state.find_volume("v-4").expect("it was made").clone();
    let reply = Reply::Volume(leased);
    assert_eq!(REPLIES_4, hex(&reply.encode()) + "\n");
    assert_eq!(Reply::decode(&unhex(REPLIES_4.trim())), Ok(reply));
}

#[test]
fn damage_is_found() {
    let bytes = one_of_everything().encode();
    for at in 0..bytes.len() {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x10;
        assert!(ClusterState::decode(&damaged).is_err(), "byte {at}");
    }
    for length in 0..bytes.len() {
        assert!(ClusterState::decode(&bytes[..length]).is_err(), "length {length}");
    }
    assert_eq!(ClusterState::decode(&[]), Err(StateError::NotAState));
}

#[test]
fn a_command_that_is_too_new_is_not_skipped() {
    // min_reader (field 1) is too high, and nobody knows the kind (field 99).
    let needs = READER_VERSION + 1;
    let newer = [0x08, needs as u8, 0x9a, 0x06, 0];
    assert_eq!(Command::decode(&newer), Err(CommandError::TooNew { needs }));
    let unknown_kind = [0x08, 1, 0x9a, 0x06, 0];
    assert_matches!(Command::decode(&unknown_kind), Err(CommandError::Malformed(_)));
    assert_matches!(Command::decode(&[]), Err(CommandError::Malformed(_)));
}
