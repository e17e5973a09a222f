//! The blocks whose reads have failed because no replica had a good copy. For display only.

use std::cell::RefCell;
use std::collections::BTreeSet;

use ballast_block::GroupId;
use tokio::sync::Notify;

use crate::limits::SCRUB_FINDINGS_MAX;

/// At most [`SCRUB_FINDINGS_MAX`] blocks of one shard's replicas.
#[derive(Default)]
pub(crate) struct Unserved {
    blocks: RefCell<BTreeSet<(GroupId, u64)>>,
    added: Notify,
}

impl Unserved {
    pub(crate) fn add(&self, group_id: GroupId, block: u64) {
        let mut blocks = self.blocks.borrow_mut();
        if blocks.len() < SCRUB_FINDINGS_MAX && blocks.insert((group_id, block)) {
            self.added.notify_one();
        }
    }

    /// The block was repaired, replaced or removed.
    pub(crate) fn remove(&self, group_id: GroupId, block: u64) {
        self.blocks.borrow_mut().remove(&(group_id, block));
    }

    pub(crate) fn count(&self, group_id: GroupId) -> u64 {
        self.blocks.borrow().range((group_id, 0)..=(group_id, u64::MAX)).count() as u64
    }

    /// Returns once a block has been added since the last wait.
    pub(crate) async fn grown(&self) {
        self.added.notified().await;
    }

    /// All of them, once there is one.
    pub(crate) async fn some(&self) -> Vec<(GroupId, u64)> {
        while self.blocks.borrow().is_empty() {
            self.added.notified().await;
        }
        self.blocks.borrow().iter().copied().collect()
    }
}
