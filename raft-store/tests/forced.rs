//! Entries that a recovery forces into the log of a group's surviving replica.

use std::assert_matches;

use crate::store::{self, append, blocks, write};
use crate::support::pool::path;
use crate::support::{MemoryEnv, run};
use ballast_block::ReplicaId;
use ballast_raft_store::replica::Health;
use ballast_raft_store::types::{EntryPayload, log_id, term_of};
use openraft::storage::RaftLogReader;

#[test]
fn forced_entries_continue_a_suspects_log() {
    run(async {
        let env = MemoryEnv::default();
        store::format(&env, &path()).await;
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
        append(&replica, (0..3).map(|at| write(at, at, blocks(1, at))).collect()).await.unwrap();
        assert!(replica.suspect_of_forgetting(9, log_id(9, 7)).await.is_ok());
        assert_matches!(replica.health(), Health::Suspect { vote_lost: true, .. });
        let end = replica.force(1, vec![EntryPayload::Blank, EntryPayload::Blank]).await.unwrap();
        let image = env.image(&path());
        // Reopen as after an immediate crash.
        let env = MemoryEnv::with_image(&path(), image);
        let (pool, _) = store::open(&env, &path()).await.unwrap();
        let replica = pool.replica(ReplicaId(1)).unwrap();
        assert_eq!(replica.health(), Health::Good);
        let mut log = replica.log();
        let entries = log.try_get_log_entries(0..).await.unwrap();
        let ids: Vec<_> = entries.iter().map(|entry| entry.log_id).collect();
        assert_eq!(ids[..3], [0, 1, 2].map(|at| log_id(1, at)));
        assert!(ids[3] < end && ids[3].index == 3 && ids[4..] == [end], "{ids:?}");
        let vote = log.read_vote().await.unwrap().unwrap();
        assert!(vote.leader_id.term >= term_of(&end) && !vote.committed);
    });
}
