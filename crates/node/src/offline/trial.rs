//! Opens a pool as a starting node does, and writes nothing to it.

use ballast_block::{Level, ShardId};
use ballast_env::Env;
use ballast_env::disk::OpenMode;
use ballast_env::overlay::Overlay;
use ballast_raft_store::stream::OpenStoreError;

use super::migration::check_no_old_peer;
use crate::config::NodeConfig;
use crate::context::{check, member_on, not_opened, open};
use crate::error::StartNodeError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trial {
    Opens {
        /// Bytes that it gains, because its disk has grown.
        gains: u64,
        /// Whether the start migrates the pool, after which its old release can't open it.
        migrates: bool,
    },
    /// Another process has it open, so it was not tried.
    InUse,
}

/// Tries the start of `shard` up to its open pool. The pool is locked meanwhile.
pub async fn try_start(
    env: &Env,
    config: &NodeConfig,
    shard: ShardId,
) -> Result<Trial, StartNodeError> {
    check(config)?;
    // The overlay only reads, so it would not notice a disk that takes no writes.
    match env.open(&config.pool, OpenMode::Exclusive).await {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(Trial::InUse),
        Err(error) => return Err(not_opened(config, OpenStoreError::Io(error))),
    }
    let migrates = check_no_old_peer(env, config).await? < Level::OLDEST;
    let (pool, recovery) = open(&env.with_disk(Overlay::new(env.clone())), config, None).await?;
    member_on(config, &pool, shard)?;
    Ok(Trial::Opens { gains: recovery.grown_bytes, migrates })
}
