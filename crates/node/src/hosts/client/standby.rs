//! What an NVMe path needs of a client before and after it is attached. Runs no command.

use std::rc::Rc;

use ballast_block::Epoch;
use ballast_cluster::Volume;

use super::VolumeClient;
use crate::counter;
use crate::hosts::Hosts;
use crate::hosts::throttle::Throttle;

impl VolumeClient {
    /// A client that has yet to attach. This node vouches for it already, so that no other
    /// attachment takes it for gone between its commit and the leader's answer.
    pub(in crate::hosts) fn unattached(
        hosts: Rc<Hosts>,
        volume: &Volume,
        read_only: bool,
        epoch: Option<Epoch>,
    ) -> Self {
        let mut client = Self::new(hosts, volume, read_only, epoch);
        client.throttle = Some(Throttle::of(&client.hosts, (volume.group_id, epoch)));
        if !read_only {
            client.hosts.groups.hold_attachment(client.attachment, client.group_id);
        }
        client
    }

    /// Has a majority confirm each read, until [`Self::rule_out_rivals`].
    pub(in crate::hosts) fn expect_rivals(&self) {
        self.has_rivals.set(true);
    }

    /// Notes that the host will use no other path before it has given this one up. One more read is
    /// confirmed, because it may have used one already.
    pub(in crate::hosts) fn rule_out_rivals(&self) {
        if self.has_rivals.replace(false) {
            counter::add(&self.answered_elsewhere, 1);
        }
    }

    /// Asks the leader for the volume's size, until one answers. `None` if the lease has ended.
    pub(in crate::hosts) async fn size_at_leader(mut self) -> Option<u64> {
        assert!(self.read_only, "asking for the size must fence nobody");
        self.attach().await.ok().map(|()| self.size)
    }

    /// Whether the replica on this node shows that the attachment has ended. One that lags may not
    /// have it yet, and a newer generation alone may be that of a host which shares the volume.
    pub(in crate::hosts) fn is_fenced_here(&self) -> bool {
        let Some(member) = self.hosts.groups.volume_group(self.group_id) else { return false };
        let state = member.state();
        !self.read_only
            && self.generation.is_some_and(|generation| generation <= state.generation())
            && state.writers().all(|writer| writer.attachment != self.attachment)
    }
}
