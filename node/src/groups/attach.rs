//! Attachments: who may write a volume, and moving its leader to who serves the writer.
//!
//! An attachment is a committed entry before its first I/O (guarantee **fenced**). Under a lease it
//! takes the place of the one that the holder had; without one the leader lets it take over only from
//! one whose serving node is gone or does not know it any more. What the old one still sends is
//! refused at apply, on every replica.

use std::time::Duration;

use ballast_block::{AttachmentId, Epoch, FamilyId, NodeId};
use ballast_env::Env;
use ballast_volume::command::{self, FamilyCommand, Writer, refusal};
use ballast_volume::family::{ExecuteError, Family};

use super::leadership::hand_over;
use super::messages::{
    AttachReplyV1, AttachV1, AttachmentV1, DONE, HELD, LEASED, NOT_LEADER, NOT_LEASED, STOPPED,
};
use super::{Groups, leases};
use crate::peers::calls::{FlagV1, Tag, decode};
use crate::peers::links::Lane;
use crate::peers::wire::{Frame, Kind};

/// How long the leader waits for the node of another attachment to speak for it. Its silence is
/// safe: taking over fences it.
const ALIVE_MAX: Duration = Duration::from_millis(1500);

impl<E: Env> Groups<E> {
    /// From now on a client of this node holds that attachment.
    pub(crate) fn hold_attachment(&self, attachment: AttachmentId, family: FamilyId) {
        self.attachments.borrow_mut().insert(attachment, family);
    }

    /// No client of this node holds that attachment any more: another one may take over.
    pub(crate) fn release_attachment(&self, attachment: AttachmentId) {
        self.attachments.borrow_mut().remove(&attachment);
    }

    /// How many attachments clients of this node hold.
    pub(crate) fn attachment_count(&self) -> usize {
        self.attachments.borrow().len()
    }

    /// Whether a client of this node holds that attachment.
    pub(crate) fn holds_attachment(&self, attachment: u64) -> bool {
        self.attachments.borrow().contains_key(&AttachmentId(attachment))
    }

    /// Makes an attachment a writer, if this node leads and nobody else may go on.
    ///
    /// Under a lease the holder's word counts: the attachment that it had before is torn. Without one
    /// the node of another attachment is asked whether that is alive.
    pub(crate) async fn attach_here(&self, family: FamilyId, ask: AttachV1) -> AttachReplyV1 {
        let family = match family_here(self, family) {
            Ok(family) => family,
            Err(reply) => return reply,
        };
        match admit(self, &family, ask).await {
            Ok(reply) => {
                if reply.code == DONE && ask.follow {
                    follow(self, &family, NodeId(ask.node)).await;
                }
                reply
            }
            Err(error) => failed(&error),
        }
    }

    /// Ends an attachment, if this node leads.
    pub(crate) async fn detach_here(&self, family: FamilyId, ask: AttachmentV1) -> AttachReplyV1 {
        let family = match family_here(self, family) {
            Ok(family) => family,
            Err(reply) => return reply,
        };
        let (attachment, generation) = (ask.attachment, ask.generation);
        let command = command::DetachV1 { attachment, generation };
        match family.control(FamilyCommand::Detach(command)).await {
            Ok(_) => AttachReplyV1::default(),
            Err(error) => failed(&error),
        }
    }
}

fn failed(error: &ExecuteError) -> AttachReplyV1 {
    match error {
        ExecuteError::NotLeader { hint } => AttachReplyV1 {
            code: NOT_LEADER,
            node: hint.map_or(0, |node| node.0),
            ..AttachReplyV1::default()
        },
        _ => AttachReplyV1 { code: STOPPED, ..AttachReplyV1::default() },
    }
}

fn family_here<E: Env>(groups: &Groups<E>, family: FamilyId) -> Result<Family<E>, AttachReplyV1> {
    let family = groups.family(family);
    family.ok_or(AttachReplyV1 { code: STOPPED, ..AttachReplyV1::default() })
}

async fn admit<E: Env>(
    groups: &Groups<E>,
    family: &Family<E>,
    ask: AttachV1,
) -> Result<AttachReplyV1, ExecuteError> {
    let refused = |code, node| Ok(AttachReplyV1 { code, node, ..AttachReplyV1::default() });
    let AttachV1 { attachment, node, epoch, .. } = ask;
    // An attachment that is made while this one waits may be its successor, of a host that has given
    // up on this one. So it is not replaced here: the serving node asks again if its host still waits.
    let ask_again = Err(ExecuteError::NotLeader { hint: Some(groups.config.node) });
    let seen_generation = family.state().generation().0;
    family.group().pass().await?;
    if epoch != 0 && !leases::is_in_force(groups, family, Epoch(epoch)).await? {
        return refused(NOT_LEASED, 0);
    }
    let (writer, generation, size) = {
        let state = family.state();
        (state.writer(), state.generation().0, state.size())
    };
    if ask.reads_only {
        return Ok(AttachReplyV1 { code: DONE, node, generation, size });
    }
    if let Some(writer) = writer
        && writer.attachment.0 != attachment
        && epoch == 0
        && speaks_for(groups, writer).await
    {
        return refused(HELD, writer.node.0);
    }
    let command = command::AttachV1 { attachment, node, seen_generation, epoch };
    let reply = family.control(FamilyCommand::Attach(command)).await?;
    match reply.why {
        0 => Ok(AttachReplyV1 { code: DONE, node, generation: reply.generation, size: reply.size }),
        refusal::NOT_LEASED => refused(NOT_LEASED, 0),
        refusal::LEASED => refused(LEASED, 0),
        _ => ask_again,
    }
}

async fn speaks_for<E: Env>(groups: &Groups<E>, writer: Writer) -> bool {
    if writer.node == groups.config.node {
        return groups.holds_attachment(writer.attachment.0);
    }
    let ask = AttachmentV1 { attachment: writer.attachment.0, generation: writer.generation.0 };
    let frame = Frame::plain(Kind::Call, 0, Tag::AttachmentAlive.message(&ask));
    let answer = groups.links.call(writer.node, Lane::Control, frame, ALIVE_MAX).await;
    let answer = answer.and_then(|reply| decode::<FlagV1>(reply.body));
    answer.is_ok_and(|word| word.flag)
}

/// Hands the lead to the node that serves the writer, if it has a replica in sync. Best effort.
async fn follow<E: Env>(groups: &Groups<E>, family: &Family<E>, node: NodeId) {
    if groups.config.leader_follows_writer && node != groups.config.node {
        let _ = hand_over(family.group(), node).await;
    }
}
