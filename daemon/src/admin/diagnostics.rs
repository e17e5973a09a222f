//! What one node adds to a support bundle. It answers also while the node can't serve, and never
//! has data of a volume.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_node::groups::Cover;
use ballast_node::node::Node;

use super::access::Access;
use crate::log_tail;
use crate::prometheus::Metrics;
use crate::settings::Settings;

/// Longest wait for a shard, whose disk may hang.
const SHARD_MAX: Duration = Duration::from_secs(3);

/// The parts of the process that only a bundle needs.
pub struct Diagnostics {
    settings: String,
    metrics: Metrics,
}

impl Diagnostics {
    /// A setting that is a secret must hide itself from `Debug`.
    pub fn new(settings: &Settings, metrics: &Metrics) -> Self {
        Self { settings: format!("{settings:#?}"), metrics: metrics.clone() }
    }

    pub(super) async fn collect(&self, access: &Access) -> api::GetDiagnosticsResponse {
        let describe = async |node: Node| {
            format!("{:?}\n{:?}", node.recovery(), node.admin().report(Cover::All))
        };
        let shards = access.shards.iter().map(async |shard| {
            let text = match tokio::time::timeout(SHARD_MAX, shard.ask(describe)).await {
                Ok(answer) => answer.unwrap_or_else(|ended| ended.to_string()),
                Err(_) => "it does not answer".to_owned(),
            };
            (shard.id().to_string(), text)
        });
        let mut parts = BTreeMap::from_iter(futures_util::future::join_all(shards).await);
        parts.insert("settings".to_owned(), self.settings.clone());
        parts.insert("metrics".to_owned(), self.metrics.render(access).await);
        parts.insert("log".to_owned(), log_tail::text());
        api::GetDiagnosticsResponse { parts }
    }
}
