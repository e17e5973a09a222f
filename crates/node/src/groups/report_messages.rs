//! The request for a node's report. [`super::report`] fills the report in, whose format is in
//! `crates/cluster/src/health/reports.rs`.

use ballast_block::GroupId;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::health::{NodeReportV1, RewriteReportV1};
use ballast_volume::rewrite::Progress;
use prost::Message;

use crate::peers::calls::{Call, Tag};
use crate::peers::links::Lane;

/// Which replicas a report is to cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cover {
    /// All of them. The time grows with their number.
    All,
    Group(GroupId),
}

impl Cover {
    /// No volume, but the number of those that the shard leads.
    pub const NODE: Self = Self::Group(GroupId::CLUSTER);
}

/// Asks for a node's report.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ReportAskV1 {
    /// The one group whose replica is wanted; none = all.
    #[prost(uint64, optional, tag = "1")]
    only_group: Option<u64>,
    /// Another shard of the receiver's node, which is to be asked in its place.
    #[prost(uint32, optional, tag = "2")]
    pub(crate) shard: Option<u32>,
}

impl Call for ReportAskV1 {
    const TAG: Tag = Tag::NodeReport;
    const LANE: Lane = Lane::Control;
    type Reply = NodeReportV1;
}

impl From<Cover> for ReportAskV1 {
    fn from(cover: Cover) -> Self {
        match cover {
            Cover::All => Self { only_group: None, shard: None },
            Cover::Group(id) => Self { only_group: Some(id.0), shard: None },
        }
    }
}

impl ReportAskV1 {
    pub(crate) fn cover(self) -> Cover {
        self.only_group.map_or(Cover::All, |id| Cover::Group(GroupId(id)))
    }
}

pub(super) fn rewrite_report(it: Progress) -> RewriteReportV1 {
    RewriteReportV1 {
        number: it.number,
        percent: (it.windows_done * 100).checked_div(it.windows).unwrap_or(0).min(100) as u32,
        written_bytes: it.written_bytes,
        damaged_offset: it.damaged.map(|block| block * BLOCK_SIZE_U64),
        waits_for_space: it.waits_for_space,
    }
}
