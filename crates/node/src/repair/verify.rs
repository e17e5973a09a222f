//! Reads and compares all replicas of a volume at an administrator's request.
//!
//! The caller requests one piece at a time, so no state remains here if it goes away, and any node
//! can continue on the volume's shard. Every replica reads its own disk and repairs any damage.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{GroupId, NodeId};
use ballast_cluster::Volume;
use futures_util::future::join_all;

use super::Repair;
use super::compare::{self, Difference, Member, StretchAskV1};
use crate::groups::Cover;

/// Target duration of a piece, so that the caller sees steady progress.
const PIECE: Duration = Duration::from_secs(1);

/// How many times to ask a replica that may be briefly behind, and the pause between attempts.
const ASKS: u32 = 5;
const PAUSE: Duration = Duration::from_millis(200);

/// Most differing blocks examined in one piece. More would add no information.
const DIFFERENCES_MAX: usize = 100;

/// The result of verifying one piece.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// The block at which the next piece starts; `None` at the end of the volume.
    pub next: Option<u64>,
    /// Bytes that were read, on all nodes together.
    pub bytes: u64,
    /// Blocks and map pages that were damaged, and on which node.
    pub damaged: BTreeMap<NodeId, u64>,
    /// The damaged blocks that no other replica could supply.
    pub unrepaired: BTreeSet<(NodeId, u64)>,
    /// Blocks that differ between replicas.
    pub differing: Vec<Difference>,
    /// The replicas that were not fully read and compared, and why.
    pub left_out: BTreeMap<NodeId, String>,
}

impl Verified {
    fn note(&mut self, node: NodeId, bytes: u64, damaged: u64, unrepaired: &[u64]) {
        self.bytes += bytes;
        if damaged > 0 {
            *self.damaged.entry(node).or_default() += damaged;
        }
        self.unrepaired.extend(unrepaired.iter().map(|&block| (node, block)));
    }
}

impl Repair {
    /// Reads and compares a piece of a volume on all its nodes, starting at block `from`. Call it
    /// on the volume's shard.
    ///
    /// # Errors
    /// Each replica's reason, when no replica can be read at all.
    pub(crate) async fn verify(&self, volume: &Volume, from: u64) -> Result<Verified, String> {
        let mut asks = 1;
        let (members, left_out) = loop {
            let found = caught_up(self, volume.group_id).await;
            // Just after an election, no member is known to be caught up.
            if found.1.is_empty() || asks == ASKS {
                break found;
            }
            asks += 1;
            self.env.sleep(PAUSE).await;
        };
        let end = self.env.now().after(PIECE);
        let end_of_volume = volume.size_bytes.div_ceil(BLOCK_SIZE_U64);
        let next = Some(from).filter(|&from| from < end_of_volume);
        let mut verified = Verified { next, left_out, ..Verified::default() };
        while let Some(from) = verified.next
            && self.env.now() < end
            && verified.differing.len() < DIFFERENCES_MAX
        {
            let next = stretch(self, volume.group_id, &members, from, &mut verified).await;
            let Some(next) = next else {
                let reasons: Vec<String> = verified.left_out.into_values().collect();
                return Err(reasons.join("; "));
            };
            verified.next = Some(next).filter(|&next| next < end_of_volume);
        }
        Ok(verified)
    }
}

/// The replicas to compare, and those left out because they lag and would show only old data. The
/// local replica comes first, as the first one determines which ranges hold data.
async fn caught_up(repair: &Repair, group_id: GroupId) -> (Vec<Member>, BTreeMap<NodeId, String>) {
    let mut members = compare::members(repair, group_id);
    members.sort_by_key(|(node, _)| *node != repair.config.node);
    let cover = Cover::Group(group_id);
    let reports = repair.groups.all_reports(cover, repair.groups.report(cover)).await;
    let all = reports.values().flat_map(|node| &node.replicas);
    let all: Vec<_> = all.filter(|it| it.group_id == group_id.0).collect();
    let leaders = all.iter().filter(|it| it.role == "leader");
    let Some(leader) = leaders.max_by_key(|it| it.term) else { return (members, BTreeMap::new()) };
    let mut left_out = BTreeMap::new();
    members.retain(|&(node, id)| {
        let Some(it) = all.iter().find(|it| it.replica == id.0) else { return true };
        let behind = leader.applied_index.saturating_sub(it.applied_index);
        if behind == 0 || leader.says_in_sync(it) {
            return true;
        }
        left_out.insert(node, format!("its replica is {behind} log entries behind"));
        false
    });
    (members, left_out)
}

/// Reads and compares the blocks of one map page. Returns the first block after them, or `None` if
/// no replica could be read.
async fn stretch(
    repair: &Repair,
    group_id: GroupId,
    members: &[Member],
    from: u64,
    verified: &mut Verified,
) -> Option<u64> {
    let wanted = StretchAskV1 { from, end: u64::MAX, applied: 0, reads: true };
    let mut others = members.iter().copied();
    let (mine, first) = loop {
        let member = others.next()?;
        match compare::ask(repair, group_id, member, wanted).await {
            Ok(said) => break (member, said),
            Err(error) => _ = verified.left_out.insert(member.0, error.to_string()),
        }
    };
    verified.note(mine.0, first.bytes, first.damaged, &first.unrepaired);
    let before = &first.stretch();
    let compared = others.map(|other| async move {
        let mut asks = 1;
        loop {
            match compare::with(repair, group_id, (mine, from, before), other, true).await {
                Err(error) if error.is_transient() && asks < ASKS => {
                    asks += 1;
                    repair.env.sleep(PAUSE).await;
                }
                outcome => return (other.0, outcome),
            }
        }
    });
    let mut differing = BTreeSet::new();
    for (node, outcome) in join_all(compared).await {
        match outcome {
            Ok(compared) => {
                verified.note(node, compared.bytes, compared.damaged, &compared.unrepaired);
                differing.extend(compared.blocks);
            }
            Err(error) => _ = verified.left_out.insert(node, error.to_string()),
        }
    }
    for block in differing.into_iter().take(DIFFERENCES_MAX) {
        verified.differing.push(compare::evidence(repair, group_id, block).await);
    }
    Some(before.next)
}
