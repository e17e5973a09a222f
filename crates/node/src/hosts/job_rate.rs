//! How fast a backup may read a volume without slowing hosts: the lowest rate that a shard allows
//! which has one of its replicas, or passes its blocks on.
//!
//! Holds no read back: the worker does that (`crates/worker/src/give_way.rs`).

use std::time::Duration;

use ballast_block::GroupId;
use futures_util::future::join_all;
use prost::Message;

use super::Hosts;
use crate::peers::calls::Callee;

/// Longest wait for a shard. The others must be asked again before they take the backup for ended.
const ANSWER_MAX: Duration = Duration::from_millis(500);

/// Says that a backup reads a volume of the receiver, and asks how fast it may.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct JobRateAskV1 {}

#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct JobRateV1 {
    /// Bytes a second; none for any rate.
    #[prost(uint64, optional, tag = "1")]
    rate: Option<u64>,
}

impl Hosts {
    /// In bytes a second; `None` for any rate. A shard that does not answer has no say.
    pub async fn lowest_job_rate(&self, group_id: GroupId) -> Option<u64> {
        let mut others = self.groups.recorded_places(group_id);
        others.retain(|&place| place != self.groups.place() && self.links.is_up(place));
        let ask = async |place| {
            self.links.ask(Callee::group(place, group_id), &JobRateAskV1 {}, ANSWER_MAX).await.ok()
        };
        let answers = join_all(others.into_iter().map(ask)).await;
        answers
            .into_iter()
            .flatten()
            .chain([self.job_rate()])
            .filter_map(|answer| answer.rate)
            .min()
    }

    /// This shard's part in [`Self::lowest_job_rate`].
    pub(crate) fn job_rate(&self) -> JobRateV1 {
        JobRateV1 { rate: self.pace.rate_for_job(self.env.now()) }
    }
}
