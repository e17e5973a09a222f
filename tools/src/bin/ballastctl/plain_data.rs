//! Shows where an encrypted volume still has plain data, and waits for the pools to erase it.

use std::time::{Duration, Instant};

use ballast_api::{Client, v1};
use ballast_block::show::show_size;
use serde::Serialize;

use crate::cli::Cli;
use crate::line::Line;
use crate::names::some_names;
use crate::rewrites::{self, RewriteFailure};
use crate::run::Failure;

const POLL: Duration = Duration::from_millis(200);

/// Where blocks from before a volume's first rekey are still stored.
#[derive(Debug, Serialize)]
pub struct PlainData {
    snapshots: Vec<String>,
    pools: Vec<PlainPool>,
}

#[derive(Debug, Serialize)]
struct PlainPool {
    pool: String,
    node: String,
    left_bytes: Option<u64>,
    waits_for: Option<String>,
}

impl From<v1::PlainData> for PlainData {
    fn from(v1::PlainData { snapshots, pools }: v1::PlainData) -> Self {
        let pool = |plain: v1::PlainPool| PlainPool {
            pool: plain.pool_id,
            node: plain.node_name,
            left_bytes: Some(plain.left_bytes).filter(|&bytes| bytes > 0),
            waits_for: Some(plain.waits_for).filter(|text| !text.is_empty()),
        };
        Self { snapshots, pools: pools.into_iter().map(pool).collect() }
    }
}

impl PlainData {
    /// The end of a sentence that begins with "Plain data remains".
    pub fn text(&self) -> String {
        if !self.snapshots.is_empty() {
            let snapshots = some_names(&self.snapshots);
            return format!("in the snapshots {snapshots}; the pools erase it once those are gone");
        }
        let pool = |pool: &PlainPool| {
            let left = || format!("erasing, {} left", show_size(pool.left_bytes.unwrap_or(0)));
            format!("{} ({})", pool.node, pool.waits_for.clone().unwrap_or_else(left))
        };
        format!("on the pools of {}", some_names(&Vec::from_iter(self.pools.iter().map(pool))))
    }
}

/// Waits while a pool erases the volume's plain data, or will without an administrator's help.
///
/// # Errors
/// [`Failure`], also if no pool has been erasing for the time-out.
pub async fn wait(
    cli: &Cli,
    client: &Client,
    mut volume: v1::Volume,
) -> Result<v1::Volume, Failure> {
    let (line, mut erased_at) = (Line::new(), Instant::now());
    while let Some(plain) =
        volume.encryption.as_ref().and_then(|encryption| encryption.plain_data.clone())
    {
        let has = |phase| plain.pools.iter().any(|pool| pool.phase() == phase);
        if has(v1::ErasurePhase::Running) {
            erased_at = Instant::now();
        } else if !has(v1::ErasurePhase::Waiting) {
            break;
        }
        let remains = PlainData::from(plain).text();
        if erased_at.elapsed() >= cli.timeout {
            let (volume, seconds) = (volume.name, cli.timeout.as_secs());
            return Err(RewriteFailure::NotErased { volume, seconds, remains }.into());
        }
        line.show(&format!("plain data remains {remains}"));
        tokio::time::sleep(POLL).await;
        volume = rewrites::watch(cli, client, &volume.id, |_| true).await?;
    }
    Ok(volume)
}
