//! Entries of several writes. Crashes among them are in `raft-store/tests/restarts.rs`.

use crate::rot::{apply, fresh, open};
use crate::store::{self, append, blocks, read, write};
use crate::support::pool::path;
use crate::support::run;
use ballast_block::BLOCK_SIZE;
use ballast_env::clock::Clock;
use ballast_raft_store::types::log_id;
use openraft::storage::RaftLogStorage;

#[test]
fn the_cleaner_finds_the_blocks_of_joined_writes_also_after_their_repair() {
    run(async {
        let (env, pool, machine) = fresh().await;
        let writes =
            |index| [(1, 100 * index + 50, 2), (store::REFUSED, 7, 1), (2, 100 * index, 1)];
        let entry = |index| store::entry(index, store::joined(&writes(index), blocks(4, index)));
        append(&machine.replica, (0..3).map(entry).collect()).await.unwrap();
        env.sleep(std::time::Duration::from_millis(300)).await;
        let mut image = env.image(&path());
        image.rot(image.place_of(&blocks(4, 1).slice(3 * BLOCK_SIZE..)), 9);
        drop((pool, machine));
        let (env, pool, _, machine) = open(image).await;
        machine.replica.repair_entry(log_id(1, 1), blocks(4, 1)).await.unwrap();
        apply(&machine).await;
        // Overwrites of other blocks fill the segment, and leave nothing else live in it.
        for index in 3..200 {
            append(&machine.replica, vec![write(index, 400, blocks(16, index))]).await.unwrap();
            apply(&machine).await;
        }
        pool.checkpoint().await.unwrap();
        machine.replica.log().purge(machine.replica.purge_target(0).unwrap()).await.unwrap();
        pool.clean().await.unwrap();
        assert_eq!(pool.stats().cleaner_bytes_moved, 9 * BLOCK_SIZE as u64);
        pool.checkpoint().await.unwrap();
        let (_env, _pool, _, machine) = open(env.image(&path())).await;
        for index in 0..3 {
            let (replica, payload) = (&machine.replica, blocks(4, index));
            assert_eq!(
                read(replica, 100 * index + 50, 2).await.unwrap(),
                payload[..2 * BLOCK_SIZE]
            );
            assert_eq!(read(replica, 100 * index, 1).await.unwrap(), payload[3 * BLOCK_SIZE..]);
        }
        assert_eq!(read(&machine.replica, 7, 1).await.unwrap(), [0; BLOCK_SIZE]);
    });
}
