//! Resyncing a replica from a peer, by delta and in full, across crashes.

use std::assert_matches;
use std::time::Duration;

use crate::store::node::{Node, carry, history, trim};
use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::pool::path;
use crate::support::{MemoryEnv, run};
use ballast_block::checksum::crc32;
use ballast_block::limits::TRANSFER_BYTES_MAX;
use ballast_block::{BLOCK_SIZE, ReplicaId, Sequence};
use ballast_env::clock::Clock;
use ballast_raft_store::replica::{
    DamagedBlock, DiffChange, DiffRecord, InstallState, Resync, ResyncBase, ResyncError,
};
use ballast_raft_store::types::log_id;
use bytes::Bytes;
use futures_util::poll;
use openraft::storage::RaftLogStorage;

#[test]
fn a_resync_catches_a_replica_up() {
    run(async {
        let (leader, follower) = (Node::new().await, Node::new().await);
        let before = history(0, 40);
        leader.take(&before).await;
        follower.take(&before).await;
        leader.take(&history(40, 30)).await;
        // Entries that the leader no longer has; the install discards them.
        append(follower.replica(), history(40, 5)).await.unwrap();
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        let other = follower.replica().resync(ResyncBase::Applied).await;
        assert!(matches!(other, Err(ResyncError::Running(ReplicaId(1)))));
        let pin = leader.replica().pin();
        let state = leader.install_state();
        // What the pin shows stays fixed while the leader applies more entries.
        let expected = leader.content().await;
        leader.take(&history(70, 10)).await;
        let carried = carry(&pin, &resync).await;
        assert!(carried < 30 * 9 * BLOCK_SIZE, "only what changed");
        let old = follower.content().await;
        assert_ne!(old, expected, "nothing shows before the install");
        resync.install(state.clone()).await.unwrap();
        follower.load(&state);
        assert_eq!(follower.content().await, expected);
        let log = follower.replica().log().get_log_state().await.unwrap();
        assert_eq!(log.last_purged_log_id, Some(state.applied));
        assert_eq!(log.last_log_id, Some(state.applied));
        assert_eq!(follower.replica().applied(), Some(state.applied));
        follower.take(&history(70, 10)).await;
        assert_eq!(follower.content().await, leader.content().await);

        // Recover from the install record, then from a checkpoint after it.
        for _ in 0..2 {
            let image = follower.env.image(&path());
            let again = Node::on(image).await;
            again.apply().await;
            assert_eq!(again.content().await, leader.content().await);
            assert_eq!(*again.machine.state.borrow(), *leader.machine.state.borrow());
            follower.pool.checkpoint().await.unwrap();
        }
    });
}

#[test]
fn an_install_is_all_or_nothing() {
    run(async {
        let leader = Node::new().await;
        let before = history(0, 40);
        leader.take(&before).await;
        leader.take(&history(40, 30)).await;
        let state = leader.install_state();
        let expected = leader.content().await;
        let pin = leader.replica().pin();
        // Test a state that fits into a record and one that does not.
        let long = Bytes::from([&state.state[..], &vec![7; 2 * TRANSFER_BYTES_MAX]].concat());
        let long = InstallState { state: long, ..state.clone() };
        let cases =
            [ResyncBase::Applied, ResyncBase::Empty].map(|base| [(base, &state), (base, &long)]);
        for (base, state) in cases.into_iter().flatten() {
            for crash_at in 0..40 {
                let follower = Node::new().await;
                follower.take(&before).await;
                let old = follower.content().await;
                let resync = follower.replica().resync(base).await.unwrap();
                carry(&pin, &resync).await;
                let first = follower.env.disk.borrow().writes.len();
                let install = resync.install(state.clone());
                follower.env.disk.borrow_mut().fail_write = Some(crash_at);
                let installed = install.await.is_ok();
                let writes = follower.env.disk.borrow().writes.len() - first;
                let durable = follower.replica().durable();
                let again = follower.crash().await;
                assert!(again.replica().last() >= durable, "{durable:?} was called durable");
                let (applied, restored) =
                    (again.replica().applied(), again.replica().applied_state());
                again.apply().await;
                let content = again.content().await;
                if applied == Some(state.applied) {
                    assert_eq!(content, expected, "{base:?} crash at {crash_at}");
                    assert_eq!(restored, state.state);
                } else {
                    assert!(!installed, "{base:?}: installed, then forgotten at {crash_at}");
                    assert_eq!(content, old, "{base:?} crash at {crash_at}");
                }
                if installed {
                    assert!(crash_at >= writes, "{writes} writes");
                    break;
                }
                assert!(crash_at < 39, "it must end some time");
            }
        }
    });
}

#[test]
fn a_repair_that_a_full_copy_overtakes_frees_nothing_of_the_old_map() {
    run(async {
        let (leader, follower) = (Node::new().await, Node::new().await);
        let entries = [write(0, 0, blocks(1, 7)), write(1, 1, blocks(1, 8))];
        leader.take(&entries).await;
        follower.take(&entries[..1]).await;
        follower.pool.quiesce_maps().await.unwrap();
        follower.pool.checkpoint().await.unwrap();
        // The repair has to read the map's page from the disk.
        let follower = follower.crash().await;
        follower.env.disk.borrow_mut().read_stall = Some(Duration::from_secs(5));
        let (replica, payload) = (follower.replica(), blocks(1, 7));
        let old = replica.pin();
        let damaged = DamagedBlock { block: 0, sequence: old.sequence(), crc: crc32(&payload) };
        let copy = async {
            follower.env.sleep(Duration::from_secs(1)).await;
            follower.env.disk.borrow_mut().read_stall = None;
            let resync = replica.resync(ResyncBase::Empty).await.unwrap();
            carry(&leader.replica().pin(), &resync).await;
            resync.install(leader.install_state()).await.unwrap();
        };
        tokio::join!(replica.repair(damaged, payload), copy).0.unwrap();
        follower.pool.quiesce_maps().await.unwrap();
        assert_eq!(follower.pool.segments().live_payload(), 3, "one block is the pinned map's");
    });
}

#[test]
fn a_resync_that_is_dropped_leaves_nothing() {
    run(async {
        let (leader, follower) = (Node::new().await, Node::new().await);
        leader.take(&history(0, 60)).await;
        follower.take(&history(0, 10)).await;
        follower.pool.quiesce_maps().await.unwrap();
        let live = follower.pool.space().live;
        let old = follower.content().await;
        let pin = leader.replica().pin();
        let resync = follower.replica().resync(ResyncBase::Empty).await.unwrap();
        carry(&pin, &resync).await;
        assert!(follower.pool.space().live > live);
        drop(resync);
        follower.pool.checkpoint().await.unwrap();
        // Map pages that the checkpoint wrote are the rest.
        assert!(follower.pool.space().live < live + (64 << 10));
        assert_eq!(follower.content().await, old);
        let resync = follower.replica().resync(ResyncBase::Empty).await.unwrap();
        let page = leader.replica().diff(&pin, Sequence(0), 0, BLOCK_SIZE).await.unwrap();
        let mut records = page.records;
        for record in &mut records {
            if let DiffChange::Data { crcs, .. } = &mut record.change {
                *crcs = crcs.iter().map(|crc| crc ^ 1).collect();
            }
        }
        let refused = resync.put(records).await;
        assert_matches!(refused, Err(ResyncError::WrongBytes { .. }));
        let backwards = InstallState {
            applied: follower.replica().applied().unwrap(),
            ..leader.install_state()
        };
        let refused = resync.install(backwards).await;
        assert_matches!(refused, Err(ResyncError::Backwards { .. }));
    });
}

/// An install discards log entries whose payload the map still refers to. Where the resync brings
/// nothing newer, that payload is still the volume's data.
#[test]
fn blocks_that_a_resync_does_not_change_stay_live() {
    run(async {
        let (leader, follower) = (Node::new().await, Node::new().await);
        let before = history(0, 40);
        leader.take(&before).await;
        follower.take(&before).await;
        leader.take(&history(40, 3)).await;
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        let pin = leader.replica().pin();
        let state = leader.install_state();
        carry(&pin, &resync).await;
        resync.install(state.clone()).await.unwrap();
        follower.load(&state);
        follower.pool.quiesce_maps().await.unwrap();
        let content = follower.content().await;
        let mapped = content.chunks(BLOCK_SIZE).filter(|block| block.iter().any(|byte| *byte != 0));
        let live = follower.pool.space().live / BLOCK_SIZE as u64;
        let mapped = mapped.count() as u64;
        assert!(live >= mapped, "{mapped} blocks hold data, {live} are kept");
        assert_eq!(content, leader.content().await);
    });
}

/// The install has more changes than maps may hold unmerged. No merge runs while a pool is being
/// opened, so opening must not wait for one.
#[test]
fn a_pool_opens_in_the_middle_of_a_large_install() {
    run(async {
        let follower = Node::new().await;
        follower.take(&history(0, 40)).await;
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        let pages = 14_000;
        for page in 0..pages {
            let (start, count) = (page * 256 + 7, 1);
            let (sequence, change) = (Sequence(50), DiffChange::Hole);
            let hole = DiffRecord { start, count, sequence, change };
            resync.put(vec![hole]).await.unwrap();
        }
        let (applied, sequence) = (log_id(1, 50), Sequence(50));
        let state = Bytes::from([50_u64.to_le_bytes(), [0; 8]].concat());
        let state = InstallState { applied, sequence, state, ..follower.install_state() };
        resync.install(state).await.unwrap();
        let again = tokio::select! {
            biased;
            again = Node::on(follower.env.image(&path())) => again,
            () = follower.env.sleep(std::time::Duration::from_mins(1)) => panic!("it never opens"),
        };
        assert_eq!(again.replica().applied(), Some(applied));
        let unmerged = again.pool.stats().map_delta_bytes;
        assert!(unmerged > again.pool.budget().delta_bytes as u64, "{unmerged} wait for nothing");
        tokio::select! {
            biased;
            available = again.replica().wait_for_map_memory() => available.unwrap(),
            () = again.env.sleep(std::time::Duration::from_mins(1)) => panic!("nobody merges"),
        }
    });
}

/// Blocks that an install moves in one step.
const RANGE: u32 = 256;
const RANGES: u64 = 6;

fn range(nth: u64) -> u64 {
    (10 + nth) * u64::from(RANGE)
}

/// Gives the resync [`RANGES`] ranges of data, and returns the state to install with them.
async fn put_ranges(node: &Node, resync: &Resync) -> InstallState {
    for nth in 0..RANGES {
        let payload = blocks(RANGE, 7_000 + nth);
        let crcs = ballast_block::checksum::block_crcs(&payload).collect();
        let change = DiffChange::Data { crcs, payload };
        let (start, count, sequence) = (range(nth), RANGE.into(), Sequence(50));
        let record = DiffRecord { start, count, sequence, change };
        resync.put(vec![record]).await.unwrap();
    }
    let (applied, sequence) = (log_id(1, 50), Sequence(50));
    let state = Bytes::from([50_u64.to_le_bytes(), [0; 8]].concat());
    InstallState { applied, sequence, state, ..node.install_state() }
}

/// While an install's changes move into the map, the cleaner relocates some of their blocks and a
/// checkpoint frees the old places. After a crash, the map must not point to those places again.
#[test]
fn cleaner_moves_during_an_install_survive_a_crash() {
    run(async {
        let node = Node::new().await;
        let busy = node.pool.create_replica(store::descriptor(2)).await.unwrap();
        let busy = Machine::new(node.pool.clone(), busy);
        let available = node.pool.budget().unmerged_blocks;
        append(&busy.replica, vec![write(0, 0, blocks(1, 0))]).await.unwrap();
        busy.apply_one(write(0, 0, blocks(1, 0)));
        let trims: Vec<_> = (1..600).map(|index| trim(index, 0, available)).collect();
        append(&busy.replica, trims.clone()).await.unwrap();
        node.take(&history(0, 40)).await;
        let resync = node.replica().resync(ResyncBase::Applied).await.unwrap();
        let state = put_ranges(&node, &resync).await;
        let mut install = std::pin::pin!(resync.install(state));
        let mut trims = trims.into_iter();
        // All maps of a pool share one memory budget. While another map uses it up, the install
        // stalls partway.
        loop {
            trims.by_ref().take(3).for_each(|entry| _ = busy.apply_one(entry));
            assert!(poll!(&mut install).is_pending(), "nothing has waited");
            let last = read(node.replica(), range(RANGES - 1), 1).await.unwrap();
            if last == blocks(1, 7_000 + RANGES - 1) {
                break;
            }
            node.env.sleep(Duration::from_millis(1)).await;
        }
        node.pool.clean().await.unwrap();
        node.pool.checkpoint().await.unwrap();
        let env = MemoryEnv::with_image(&path(), node.env.image(&path()));
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        pool.drop_replica(ReplicaId(2)).await.unwrap();
        let machine = Machine::new(pool.clone(), pool.replica(ReplicaId(1)).unwrap());
        let again = Node { env, pool, machine };
        assert!(!again.replica().is_draining());
        // Reuse the freed space.
        for index in 51..400 {
            again.take(&[write(index, index % 40 * 9, blocks(9, index))]).await;
            again.pool.checkpoint().await.unwrap();
        }
        for nth in 0..RANGES {
            let found = read(again.replica(), range(nth), RANGE).await.unwrap();
            assert!(found == blocks(RANGE, 7_000 + nth).to_vec(), "range {nth}");
        }
    });
}

/// A volume may be deleted at any moment of an install. Some of the changes then belong to the
/// replica's map and the rest to the resync's. Each block must be freed once, also by recovery.
#[test]
fn a_replica_dropped_during_an_install_leaves_nothing_allocated() {
    run(async {
        for (base, crashes) in [ResyncBase::Applied, ResyncBase::Empty]
            .into_iter()
            .flat_map(|base| [(base, false), (base, true)])
        {
            let mut while_draining = 0;
            for ms in 0.. {
                let node = Node::new().await;
                node.take(&history(0, 10)).await;
                let resync = node.replica().resync(base).await.unwrap();
                let state = put_ranges(&node, &resync).await;
                node.env.install_pause_ms.set(2);
                let (replica, env) = (node.replica().clone(), node.env.clone());
                let drop = async {
                    env.sleep(Duration::from_millis(ms)).await;
                    let was_draining = replica.is_draining();
                    node.pool.drop_replica(ReplicaId(1)).await.unwrap();
                    (was_draining, env.image(&path()))
                };
                let (_, (was_draining, image)) = tokio::join!(biased; resync.install(state), drop);
                let pool = match crashes {
                    true => {
                        store::open(&MemoryEnv::with_image(&path(), image), &path())
                            .await
                            .unwrap()
                            .0
                    }
                    false => node.pool.clone(),
                };
                pool.checkpoint().await.unwrap();
                let live = pool.count_live().await.unwrap();
                assert_eq!(live, Some((0, 0)), "{base:?} after {ms} ms, crashes: {crashes}");
                if while_draining > 0 && !was_draining {
                    break;
                }
                while_draining += usize::from(was_draining);
                assert!(ms < 200, "{base:?}: no drop has met the install");
            }
        }
    });
}

/// Each of the two maps has exactly half of the replica's unmerged bytes. A keeper that merges each
/// down to half of the sum never ends, and never yields.
#[test]
fn a_map_and_a_resync_with_equal_changes_are_merged() {
    run(async {
        let (leader, follower) = (Node::new().await, Node::new().await);
        let count = follower.pool.budget().unmerged_blocks as u32 / 2 + 1;
        let entries = [write(0, 0, blocks(count, 1))];
        leader.take(&entries).await;
        let resync = follower.replica().resync(ResyncBase::Applied).await.unwrap();
        let pin = leader.replica().pin();
        let page = leader.replica().diff(&pin, Sequence(0), 0, TRANSFER_BYTES_MAX).await.unwrap();
        resync.put(page.records).await.unwrap();
        let aside = follower.pool.stats().map_delta_bytes;
        follower.take(&entries).await;
        assert_eq!(follower.pool.stats().map_delta_bytes, 2 * aside);
        follower.env.sleep(Duration::from_secs(2)).await;
        assert_eq!(follower.pool.stats().map_delta_bytes, 0);
    });
}
