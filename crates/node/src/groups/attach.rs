//! Attachments: admits a volume's writers, and moves its leader to the node that serves the writer.
//!
//! An attachment is committed to the log before its first I/O (guarantee **fenced**). Under a lease
//! it replaces the holder's previous attachment. Without a lease, or if it asks for that, it
//! replaces another attachment only if that one's serving node is gone or no longer holds it. Every
//! replica refuses late writes of the old attachment at apply.

use std::time::Duration;

use ballast_block::{AttachmentId, Epoch, Generation, GroupId, NodeId};
use ballast_cluster::{disks, stops};
use ballast_volume::command::{self, Refusal, VolumeCommand, Writer};
use ballast_volume::volume_group::VolumeGroup;

use super::attach_messages::{AliveAskV1, AliveV1, AttachOutcome, AttachV1, AttachmentV1};
use super::leadership::hand_over;
use super::{Groups, leases};
use crate::peers::calls::Callee;
use crate::peers::redirect::Redirect;

/// How long the leader waits for a node to confirm that its attachment is alive. Timing out is
/// safe, because the new attachment fences the old one.
const ALIVE_MAX: Duration = Duration::from_millis(1500);

impl Groups {
    /// From now on a client of this node holds that attachment.
    pub(crate) fn hold_attachment(&self, attachment: AttachmentId, group_id: GroupId) {
        let before = self.attachments.borrow_mut().insert(attachment, group_id);
        assert!(before.is_none(), "{attachment} is held twice");
    }

    /// No client of this node holds that attachment any more: another one may take over.
    pub(crate) fn release_attachment(&self, attachment: AttachmentId) {
        self.attachments.borrow_mut().remove(&attachment);
    }

    /// How many attachments clients of this node hold.
    pub(crate) fn attachment_count(&self) -> usize {
        self.attachments.borrow().len()
    }

    /// Whether a client of this shard holds that attachment.
    pub(crate) fn holds_attachment(&self, attachment: u64) -> bool {
        self.attachments.borrow().contains_key(&AttachmentId(attachment))
    }

    /// Whether a client of this shard holds that attachment.
    pub(crate) fn attachment_alive_here(&self, ask: AliveAskV1) -> AliveV1 {
        AliveV1 { is_alive: self.holds_attachment(ask.attachment), client: None }
    }

    /// The same for all shards of this node. Answers a leader that wants to replace it.
    pub(crate) async fn attachment_alive_on_node(&self, ask: AliveAskV1) -> AliveV1 {
        let elsewhere = self.links.ask_siblings(GroupId(0), &ask, ALIVE_MAX / 2);
        let is_alive =
            self.holds_attachment(ask.attachment) || elsewhere.await.iter().any(|it| it.is_alive);
        let client =
            ask.unleased_of.and_then(|it| self.config.security.unleased_writer(GroupId(it)));
        AliveV1 { is_alive, client }
    }

    /// Makes an attachment a writer, if this node leads and no other writer takes precedence.
    ///
    /// A lease holder replaces its own previous attachment. Without a lease, or for a standby NVMe
    /// path, the leader first asks the current writer's node whether that attachment is alive.
    pub(crate) async fn attach_here(
        &self,
        group_id: GroupId,
        ask: AttachV1,
    ) -> Result<AttachOutcome, Redirect> {
        let member = self.volume_group(group_id).ok_or(Redirect::Unavailable)?;
        let outcome = admit(self, &member, ask).await?;
        if ask.follow && matches!(outcome, AttachOutcome::Attached { .. }) {
            move_leader_to_writer(self, &member, NodeId(ask.node)).await;
        }
        Ok(outcome)
    }

    /// Whether the node that serves `writer` answers, and still holds its attachment.
    pub(crate) async fn is_alive_at_its_node(&self, group_id: GroupId, writer: Writer) -> bool {
        self.ask_its_node(group_id, writer).await.is_alive
    }

    /// What that node says of it. One that does not answer holds nothing.
    pub(super) async fn ask_its_node(&self, group_id: GroupId, writer: Writer) -> AliveV1 {
        let (attachment, generation) = (writer.attachment.0, writer.generation.0);
        let unleased_of = writer.epoch.is_none().then_some(group_id.0);
        let ask = AliveAskV1 { attachment, generation, unleased_of };
        if writer.node == self.config.node {
            return self.attachment_alive_on_node(ask).await;
        }
        let Some(way) = self.way_to(writer.node, group_id) else { return AliveV1::default() };
        self.links.ask(Callee::shard(way), &ask, ALIVE_MAX).await.unwrap_or_default()
    }

    /// Ends an attachment, if this node leads.
    pub(crate) async fn detach_here(
        &self,
        group_id: GroupId,
        ask: AttachmentV1,
    ) -> Result<(), Redirect> {
        let member = self.volume_group(group_id).ok_or(Redirect::Unavailable)?;
        let AttachmentV1 { attachment, generation } = ask;
        member.control(VolumeCommand::Detach(command::DetachV1 { attachment, generation })).await?;
        Ok(())
    }
}

async fn admit(
    groups: &Groups,
    member: &VolumeGroup,
    ask: AttachV1,
) -> Result<AttachOutcome, Redirect> {
    let AttachV1 { attachment, node, epoch, .. } = ask;
    let attached =
        |generation, size| AttachOutcome::Attached { node: NodeId(node), generation, size };
    let lease = Epoch::new(epoch);
    let seen_generation = member.state().generation().0;
    member.group().wake_and_pass_gate().await?;
    leases::end_leases_after_rewind(groups, member).await?;
    if let Some(lease) = lease
        && !leases::is_in_force(groups, member, lease).await?
    {
        return Ok(AttachOutcome::NotLeased);
    }
    if ask.reads_only {
        // A leader that was paused might tell an old size.
        member.group().confirm_leadership().await?;
        return Ok(attached(member.state().generation(), member.state().size()));
    }
    let writer = member.state().writer_before(lease);
    if let Some(writer) = writer
        && writer.attachment.0 != attachment
        && (lease.is_none() || ask.spares_living)
        && groups.is_alive_at_its_node(member.group().replica().group_id(), writer).await
    {
        return Ok(AttachOutcome::Held(writer.node));
    }
    let command = command::AttachV1 { attachment, node, seen_generation, epoch };
    let reply = member.control(VolumeCommand::Attach(command)).await?;
    match reply.refusal() {
        None => Ok(attached(Generation(reply.generation), reply.size)),
        Some(Refusal::NotLeased) => Ok(AttachOutcome::NotLeased),
        Some(Refusal::Leased) => Ok(AttachOutcome::Leased),
        // The attachment that won the race may come from the same host, which has then abandoned
        // this one. So do not replace it here: the serving node retries if its host is still
        // waiting.
        Some(Refusal::Raced) => Err(Redirect::NotLeader(member.group().leader())),
        // The serving node asks again for as long as its host waits.
        Some(Refusal::RollingBack) => {
            if member.state().is_half_written() && !member.state().is_rolling_back() {
                let group = member.group().replica().group_id();
                tracing::warn!(%group, "a host waits for a volume that a standby's job has half written: roll it back to a snapshot");
            }
            Err(Redirect::Unavailable)
        }
        Some(other @ (Refusal::Shrinks | Refusal::ContentConflict)) => {
            unreachable!("an attachment was refused with {other:?}")
        }
    }
}

/// Hands the lead to the node that serves the writer, if it has a replica in sync. Best effort.
async fn move_leader_to_writer(groups: &Groups, member: &VolumeGroup, node: NodeId) {
    let is_wanted = {
        let state = groups.cluster.state();
        let volume = state.volume_of_group(member.group().replica().group_id());
        let chosen = volume.and_then(|it| stops::chosen_leader(&state, it));
        let is_troubled =
            volume.is_some_and(|it| disks::is_troubled(&state, node.at(state.shard_for(node, it))));
        chosen.is_none_or(|it| it == node) && !stops::in_maintenance(&state, node) && !is_troubled
    };
    if is_wanted && groups.config.leader_follows_writer && node != groups.config.node {
        let _ = hand_over(member.group(), node).await;
    }
}
