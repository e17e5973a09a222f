//! Refuses an update that skips a release, before anything is written.
//!
//! Opening a pool raises it to [`Level::OLDEST`], after which its old program refuses it. A node
//! whose peers still serve below that level could then work with neither program.

use ballast_block::Level;
use ballast_env::Env;
use ballast_raft_store::stream::stored_level;

use crate::config::NodeConfig;
use crate::context::not_opened;
use crate::error::StartNodeError;
use crate::peers::inquiry::InquiryV1;

/// Fails if the pool is below [`Level::OLDEST`], another node serves the cluster below that level,
/// and no node knows of a migration. Returns the pool's level.
pub(super) async fn check_no_old_peer(
    env: &Env,
    config: &NodeConfig,
) -> Result<Level, StartNodeError> {
    let level = stored_level(env, &config.pool).await.map_err(|error| not_opened(config, error))?;
    if level >= Level::OLDEST {
        return Ok(level);
    }
    let inquiry = InquiryV1::about(config.cluster);
    let answers = inquiry.ask_all(env, &config.security, &config.others()).await.into_iter();
    let peers = answers.filter_map(|(address, answer)| Some((address, answer.ok()?.0)));
    let peers = peers.filter(|(_, peer)| peer.cluster == config.cluster);
    let (migrated, others): (Vec<_>, Vec<_>) =
        peers.partition(|(_, peer)| peer.level >= Level::OLDEST);
    match others.into_iter().find(|(_, peer)| peer.level >= peer.oldest) {
        Some((address, peer)) if migrated.is_empty() => {
            let listed = config.listed.iter().find(|contact| contact.node == peer.node);
            let name = listed.map_or_else(|| peer.node.to_string(), |contact| contact.name.clone());
            Err(StartNodeError::ReleaseSkipped { name, address, level: peer.level })
        }
        _ => Ok(level),
    }
}
