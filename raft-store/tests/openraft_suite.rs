//! openraft's own storage suite on a replica, over a disk in memory and over a real one.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::store::{self, Machine};
use crate::support::{self, AsEnv, MemoryEnv};
use ballast_env::Env;
use ballast_env::linux::{LinuxEnv, LinuxShard};
use ballast_raft_store::log::Log;
use ballast_raft_store::types::TypeConfig;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

async fn build(env: Env, path: &Path) -> (Log, Machine) {
    store::format(&env, path).await;
    let (pool, _) = store::open(&env, path).await.unwrap();
    let replica = pool.create_replica(store::descriptor(1)).await.unwrap();
    (replica.log(), Machine::new(pool, replica))
}

/// A pool file on the disk of the target directory (`/tmp` may be in memory), gone at the end.
struct PoolFile(PathBuf);

impl Drop for PoolFile {
    #[allow(clippy::disallowed_methods, reason = "a real file")]
    fn drop(&mut self) {
        std::fs::remove_file(&self.0).unwrap();
    }
}

/// One type for both, so that the large suite is compiled once.
enum Store {
    InMemory,
    OnDisk { made: AtomicUsize },
}

impl StoreBuilder<TypeConfig, Log, Machine, Option<PoolFile>> for Store {
    async fn build(&self) -> Result<(Option<PoolFile>, Log, Machine), StorageError<TypeConfig>> {
        let Store::OnDisk { made } = self else {
            let (log, machine) = build(MemoryEnv::default().as_env(), Path::new("/pool")).await;
            return Ok((None, log, machine));
        };
        let number = made.fetch_add(1, Ordering::Relaxed);
        let name = format!("suite-{}-{number}.pool", std::process::id());
        let path = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(name);
        let (log, machine) = build(Env::linux(LinuxEnv::new().unwrap()), &path).await;
        Ok((Some(PoolFile(path)), log, machine))
    }
}

#[test]
fn suite_over_a_disk_in_memory() {
    support::run(async { Suite::test_all(Store::InMemory).await.unwrap() });
}

#[test]
fn suite_over_a_real_disk() {
    let store = Store::OnDisk { made: AtomicUsize::new(0) };
    LinuxShard::run(|_| async { Suite::test_all(store).await.unwrap() }).unwrap();
}
