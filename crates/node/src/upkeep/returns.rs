//! Notices the shards that have come back: from a restart, a lost link or maintenance.

use std::collections::BTreeMap;
use std::time::Duration;

use ballast_block::NodeShard;
use ballast_env::clock::Instant;

/// How long a node must have been back before it gets leaders. Hosts have reconnected by then, and
/// a node that fails at every start gets none.
const STEADY: Duration = Duration::from_secs(10);

/// One look at a shard.
#[derive(Clone, Copy)]
pub(super) struct Presence {
    /// The process of its pool, by the cluster's state.
    pub(super) incarnation: u64,
    /// By the boot counter, which a new mark raises too. So only a first look goes by this.
    pub(super) may_have_restarted: bool,
    pub(super) may_lead: bool,
}

impl Presence {
    fn continues(self, last: Self) -> bool {
        (self.incarnation, self.may_lead) == (last.incarnation, last.may_lead)
    }
}

/// The last look at each shard, and when that changed unless it was told since.
#[derive(Default)]
pub(super) struct Returns(Option<BTreeMap<NodeShard, (Presence, Option<Instant>)>>);

impl Returns {
    /// Takes a look at all shards, and names each once that has returned and stayed.
    pub(super) fn note(&mut self, now: Instant, all: Vec<(NodeShard, Presence)>) -> Vec<NodeShard> {
        let (is_first, before) = (self.0.is_none(), self.0.take().unwrap_or_default());
        let (seen, mut returned) = (self.0.insert(BTreeMap::new()), Vec::new());
        for (node, presence) in all {
            let mut changed = match before.get(&node) {
                Some((last, changed)) if presence.continues(*last) => *changed,
                Some(_) => Some(now),
                // It may have handed its leaders over and restarted before the first look. One that
                // appears later has only just got a volume in common with this shard.
                None => (is_first && presence.may_have_restarted).then_some(now),
            };
            if changed.take_if(|at| presence.may_lead && now.since(*at) >= STEADY).is_some() {
                returned.push(node);
            }
            seen.insert(node, (presence, changed));
        }
        returned
    }
}
