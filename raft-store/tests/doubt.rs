//! The last write's payload is bad, and nothing proves that it was ever intact: it may be torn, or
//! have rotted since.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use crate::store::{self, Machine, append, blocks, read, write};
use crate::support::crash::{IN_FLIGHT, Random, crash};
use crate::support::pool::path;
use crate::support::{Image, MemoryEnv, run};
use ballast_block::{Level, ReplicaId};
use ballast_env::clock::Clock;
use ballast_raft_store::entry::{Body, Command, Origin};
use ballast_raft_store::pool::Pool;
use ballast_raft_store::replica::Health;
use ballast_raft_store::types::{EntryPayload, LogId, Vote, log_id};
use futures_util::FutureExt;
use futures_util::future::join_all;
use openraft::storage::{RaftLogReader, RaftLogStorage};

const LAST: u64 = 3;

struct Opened {
    env: MemoryEnv,
    pool: Pool,
    machine: Machine,
}

impl Opened {
    async fn on(image: Image) -> Self {
        let env = MemoryEnv::with_image(&path(), image);
        let (pool, report) = store::open(&env, &path()).await.unwrap();
        assert_eq!((report.damaged_entries, report.suspects.len()), (0, 0));
        let machine = Machine::new(pool.clone(), pool.replica(ReplicaId(1)).unwrap());
        Self { env, pool, machine }
    }

    async fn last(&self) -> Option<LogId> {
        self.machine.replica.log().get_log_state().await.unwrap().last_log_id
    }

    /// Opened once more, as after a crash.
    async fn again(self) -> Self {
        // Wait long enough for a seal, which would prove all earlier batches durable.
        self.env.sleep(Duration::from_millis(300)).await;
        Self::on(self.env.image(&path())).await
    }
}

/// A log of four writes. One block of the last write is corrupt or unreadable.
async fn with_doubt(unreadable: bool) -> Image {
    let env = MemoryEnv::default();
    store::format(&env, &path()).await;
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    for index in 0..=LAST {
        append(&replica, vec![write(index, index * 10, blocks(2, index))]).await.unwrap();
    }
    let mut image = env.image(&path());
    let whole = blocks(2, LAST);
    let hit = image.written_blocks().find(|block| image.block(*block) == whole[4096..]).unwrap();
    match unreadable {
        true => image.make_unreadable(hit),
        false => image.rot(hit, 77),
    }
    image
}

#[test]
fn a_last_write_without_its_payload_stays_in_the_log_and_in_doubt() {
    run(async {
        for unreadable in [false, true] {
            let mut opened = Opened::on(with_doubt(unreadable).await).await;
            for checkpointed in [false, false, true, true] {
                assert_eq!(opened.last().await, Some(log_id(1, LAST)));
                assert_eq!(opened.machine.replica.doubtful_entry(), Some(log_id(1, LAST)));
                if checkpointed {
                    opened.pool.checkpoint().await.unwrap();
                }
                opened = opened.again().await;
            }
            let replica = &opened.machine.replica;
            replica.repair_entry(log_id(1, LAST), blocks(2, LAST)).await.unwrap();
            assert_eq!(replica.doubtful_entry(), None);
            let opened = opened.again().await;
            let replica = &opened.machine.replica;
            assert_eq!(replica.doubtful_entry(), None);
            for entry in replica.log().try_get_log_entries(0..).await.unwrap() {
                opened.machine.apply_one(entry);
            }
            assert_eq!(read(replica, LAST * 10, 2).await.unwrap(), blocks(2, LAST));
        }
    });
}

#[test]
fn power_lost_while_the_pool_is_opened_leaves_the_doubt() {
    run(async {
        let base = with_doubt(false).await;
        let opened = Opened::on(base.clone()).await;
        opened.env.sleep(Duration::from_millis(300)).await;
        let events = opened.env.disk.borrow().events.len();
        let mut random = Random(1);
        for events in 0..=events {
            for mode in IN_FLIGHT.into_iter().cycle().take(16) {
                let image = crash(&base, &opened.env, events, mode, &mut random);
                let again = Opened::on(image).await;
                let doubtful = again.machine.replica.doubtful_entry();
                assert_eq!(doubtful, Some(log_id(1, LAST)), "{events} events, {mode:?}");
            }
        }
    });
}

/// So many entries are in doubt that opening needs several batches to record them.
#[test]
fn power_lost_while_the_pool_is_opened_leaves_every_doubt() {
    const REPLICAS: u64 = 200;
    run(async {
        let env = MemoryEnv::default();
        store::format(&env, &path()).await;
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let mut replicas = Vec::new();
        for id in 1..=REPLICAS {
            replicas.push(pool.create_replica(store::descriptor(id)).await.unwrap());
        }
        // The first write goes to disk alone; the others queue behind it and go together.
        let writes =
            replicas.iter().map(|one| append(one, vec![write(0, 0, blocks(1, one.id().0))]));
        join_all(writes).await.into_iter().for_each(|written| written.unwrap());
        let mut base = env.image(&path());
        let payload: BTreeSet<Vec<u8>> = (2..=REPLICAS).map(|id| blocks(1, id).to_vec()).collect();
        let hit: Vec<u64> =
            base.written_blocks().filter(|&at| payload.contains(&base.block(at)[..])).collect();
        hit.into_iter().for_each(|at| base.rot(at, 77));
        let doubts = |pool: &Pool| {
            pool.replicas().iter().filter(|one| one.doubtful_entry().is_some()).count()
        };
        let opening = MemoryEnv::with_image(&path(), base.clone());
        let (pool, _) = store::open(&opening, &path()).await.unwrap();
        let all = doubts(&pool);
        assert!(all > 100, "{all} replicas in doubt");
        opening.sleep(Duration::from_millis(300)).await;
        let events = opening.disk.borrow().events.len();
        let mut random = Random(1);
        for events in 0..=events {
            for mode in IN_FLIGHT {
                let image = crash(&base, &opening, events, mode, &mut random);
                let again = MemoryEnv::with_image(&path(), image);
                let (pool, _) = store::open(&again, &path()).await.unwrap();
                assert_eq!(doubts(&pool), all, "{events} events, {mode:?}");
            }
        }
    });
}

#[test]
fn a_doubtful_entry_can_be_voided_and_replaced() {
    run(async {
        let opened = Opened::on(with_doubt(false).await).await;
        opened.machine.replica.void_from(log_id(1, LAST)).await.unwrap();
        assert_eq!(opened.machine.replica.doubtful_entry(), None);
        append(&opened.machine.replica, vec![write(LAST, 0, blocks(1, 50))]).await.unwrap();
        let opened = opened.again().await;
        assert_eq!(opened.machine.replica.doubtful_entry(), None);
        let entries = opened.machine.replica.log().limited_get_log_entries(0, 9).await.unwrap();
        assert_eq!(entries.len() as u64, LAST + 1);
        assert_eq!(entries[LAST as usize], write(LAST, 0, blocks(1, 50)));
    });
}

#[test]
fn a_doubtful_entry_known_to_be_committed_counts_as_damaged() {
    run(async {
        let opened = Opened::on(with_doubt(false).await).await;
        let replica = &opened.machine.replica;
        replica.end_doubt(log_id(1, LAST));
        assert_eq!(replica.doubtful_entry(), None);
        assert_eq!(replica.damaged_entries(), [log_id(1, LAST)]);
        assert_eq!(opened.last().await, Some(log_id(1, LAST)));
    });
}

/// A pool whose last write, an entry of replica 1, is damaged.
async fn with_damaged_control_entry() -> Pool {
    let env = MemoryEnv::default();
    store::format(&env, &path()).await;
    let (pool, _) = store::open(&env, &path()).await.unwrap();
    pool.raise_level(Level::NEWEST).await.unwrap();
    for id in [2, 1] {
        let replica = pool.create_replica(store::descriptor(id)).await.unwrap();
        replica.log().save_vote(&Vote::new(1, 3)).await.unwrap();
        append(&replica, vec![write(0, 0, blocks(1, id))]).await.unwrap();
    }
    let body = Body::Control(vec![0xa5; 4096].into());
    let control = EntryPayload::Normal(Command { origin: Origin::default(), body });
    append(&pool.replica(ReplicaId(1)).unwrap(), vec![store::entry(1, control)]).await.unwrap();
    let mut image = env.image(&path());
    image.rot(image.place_of(&[0xa5; 4096]), 77);
    store::open(&MemoryEnv::with_image(&path(), image), &path()).await.unwrap().0
}

#[test]
fn a_damaged_control_entry_in_the_last_write_puts_only_its_replica_in_doubt() {
    run(async {
        let pool = with_damaged_control_entry().await;
        let [hit, other] = [1, 2].map(|id| pool.replica(ReplicaId(id)).unwrap());
        assert_eq!(hit.last(), Some(log_id(1, 0)));
        assert!(hit.tail_doubt() != Health::Good && other.tail_doubt() == Health::Good);
    });
}

#[test]
fn an_entry_that_is_applied_and_not_yet_durable_ends_no_doubt() {
    run(async {
        let pool = with_damaged_control_entry().await;
        let (replica, end) = (pool.replica(ReplicaId(1)).unwrap(), log_id(1, 1));
        let _machine = Machine::new(pool.clone(), replica.clone());
        let mut flush = pin!(append(&replica, vec![store::entry(1, EntryPayload::Blank)]));
        assert!(flush.as_mut().now_or_never().is_none());
        replica.apply_other(log_id(1, 0), None, None);
        replica.apply_other(end, None, None);
        replica.bound_tail(Some(end));
        assert_ne!(replica.tail_doubt(), Health::Good);
        flush.await.unwrap();
        replica.bound_tail(Some(end));
        assert_eq!(replica.tail_doubt(), Health::Good);
    });
}
