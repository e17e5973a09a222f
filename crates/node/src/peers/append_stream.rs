//! One stream of AppendEntries to a follower: delivers the replies in order, and times them out.
//!
//! Step 5 of a write, after `crates/node/src/peers/raft_net.rs` and before
//! [`super::append_sender`], the sending half. The stream fails if the follower makes no progress,
//! or has not acknowledged entries that are due to be purged: only an error lets openraft purge the
//! log (hazard **unbounded-log**).

use std::rc::Rc;
use std::time::Duration;

use ballast_env::clock::Instant;
use ballast_env::spawn::OwnedTask;
use ballast_raft_store::types::TypeConfig;
use bytes::Bytes;
use futures_util::Stream;
use metrics::Histogram;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::sync::mpsc::UnboundedReceiver;

use super::append_sender::{Progress, Sender, Sent};
use super::connection::{Connection, PeerError};
use super::raft_net::{RaftClient, Rpc, unreachable};
use super::wire::{Frame, Kind};

/// Longest wait for an outstanding reply. This catches a peer whose disk hangs; the link detects a
/// dead or stopped peer sooner.
const STREAM_PROGRESS_MAX: Duration = Duration::from_secs(10);

/// Longest wait for the reply to entries that are due to be purged. They block the purge, so a hung
/// peer would otherwise let the log grow until its link times out.
const UNKEPT_WAIT_MAX: Duration = Duration::from_millis(500);

/// One running stream: a task sends, answers arrive in order.
pub(super) struct OpenStream {
    client: RaftClient,
    connection: Connection,
    id: u64,
    replies: UnboundedReceiver<Result<Frame, PeerError>>,
    progress: Rc<Progress>,
    round_trip: Histogram,
    failed: bool,
    _sender: OwnedTask,
}

impl OpenStream {
    pub(super) fn start<S>(client: &RaftClient, connection: Connection, input: S) -> Self
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin + 'static,
    {
        let (id, replies) = connection.open_stream();
        let (client, progress) = (client.clone(), Rc::new(Progress::new(client.env.now())));
        let sender = Sender {
            client: client.clone(),
            connection: connection.clone(),
            id,
            progress: progress.clone(),
        };
        let _sender = OwnedTask(client.env.spawn(sender.run(input)));
        let round_trip = metrics::histogram!("ballast_stage_seconds", "stage" => "follower");
        Self { client, connection, id, replies, progress, round_trip, failed: false, _sender }
    }

    /// Whether entries up to `wanted_gone` have waited too long for an answer. That may be the
    /// answer to a frame without entries, because openraft sends them only after it.
    fn holds_log(&self, wanted_gone: u64, now: Instant) -> bool {
        let unanswered = self.progress.unanswered.borrow();
        unanswered.front().is_some_and(|sent| {
            sent.after < wanted_gone && now.since(sent.asked.sent) >= UNKEPT_WAIT_MAX
        })
    }

    /// The next answer. The stream ends after the first failure.
    pub(super) async fn next(mut self) -> Option<(Rpc<AppendResult<TypeConfig>>, Self)> {
        if self.failed {
            return None;
        }
        let result = loop {
            if let Some(error) = self.progress.error.borrow_mut().take() {
                break Err(unreachable(&error));
            }
            let waiting = !self.progress.unanswered.borrow().is_empty();
            if !waiting && self.progress.ended.get() {
                return None;
            }
            let (now, acks) = (self.client.env.now(), &self.client.acks);
            let waited = now.since(self.progress.since.get());
            let left = STREAM_PROGRESS_MAX.saturating_sub(waited);
            if waiting && left.is_zero() {
                break Err(unreachable(&PeerError::TimedOut));
            }
            if self.holds_log(acks.wanted_gone(), now) {
                break Err(unreachable(&PeerError::BehindRetention));
            }
            let pause = left.min(UNKEPT_WAIT_MAX / 2);
            tokio::select! {
                biased;
                reply = self.replies.recv() => break self.handle_reply(reply),
                () = self.progress.changed.notified() => {}
                () = self.client.env.sleep(pause), if waiting => {}
            }
        };
        self.failed = !matches!(result, Ok(Ok(_)));
        Some((result, self))
    }

    fn handle_reply(
        &self,
        reply: Option<Result<Frame, PeerError>>,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let reply = reply.unwrap_or(Err(PeerError::ConnectionEnded));
        let reply = reply.map_err(|error| unreachable(&error))?;
        let now = self.client.env.now();
        self.progress.since.set(now);
        let sent = self.progress.unanswered.borrow_mut().pop_front();
        self.progress.received.notify_one();
        let Some(sent @ Sent { asked, skips_damaged, .. }) = sent else {
            return Err(unreachable(&PeerError::Refused("an answer to nothing".into())));
        };
        self.round_trip.record(now.since(asked.sent).as_secs_f64());
        match self.client.note_answer(asked, &reply.body)? {
            // openraft did not ask about that entry, so the conflict must not steer its search for
            // the matching index.
            Err(AppendError::Conflict { .. }) if skips_damaged => {
                Err(unreachable(&PeerError::BehindRetention))
            }
            Ok(matched) if self.client.has_applied(matched) => {
                self.progress.note_spare(&sent);
                Ok(Ok(matched))
            }
            result => Ok(result),
        }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.connection.close_stream(self.id);
        let _ = self.connection.send(self.client.frame(Kind::AppendEnd, self.id, Bytes::new()));
    }
}
