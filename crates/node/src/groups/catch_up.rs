//! Lets the local replica apply as much as a peer has, before the two are compared or combined.

use std::time::Duration;

use ballast_block::Sequence;
use ballast_env::Env;
use ballast_volume::group::Group;

use crate::limits::PIN_WAIT_MS_MAX;

/// Waits briefly for the local replica to apply `sequence`, and returns whether it has.
pub(crate) async fn catch_up(env: &Env, group: &Group, sequence: Sequence) -> bool {
    let mut applied = group.applied();
    let waited = env.sleep(Duration::from_millis(PIN_WAIT_MS_MAX));
    let mut waited = std::pin::pin!(waited);
    while group.replica().applied_sequence() < sequence {
        tokio::select! {
            biased;
            changed = applied.changed() => if changed.is_err() { return false },
            () = &mut waited => return false,
        }
    }
    true
}
