//! One stream of AppendEntries to a follower: a task sends one frame per request, and the replies
//! are delivered in order.
//!
//! Step 5 of a write, between `crates/node/src/peers/raft_net.rs` and
//! `crates/node/src/peers/connection.rs`. After a small frame the next one waits for the reply, and
//! so carries more entries. Large frames are pipelined, up to a limit. The stream fails if the
//! follower makes no progress, or has not acknowledged entries that are due to be purged: only an
//! error lets openraft purge the log (hazard **unbounded-log**).

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::GroupId;
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_env::spawn::OwnedTask;
use ballast_raft_store::replica::TermHistory;
use ballast_raft_store::types::{LogId, TypeConfig};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, Stream, StreamExt};
use metrics::Histogram;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::sync::mpsc::UnboundedReceiver;

use super::connection::{Connection, PeerError};
use super::raft_codec as codec;
use super::raft_net::{Asked, RaftClient, Rpc, unreachable};
use super::wire::{Frame, Kind};
use crate::limits::{STREAM_UNANSWERED_BYTES_MAX, STREAM_UNANSWERED_FRAMES_MAX};

/// Longest wait for an outstanding reply. This catches a peer whose disk hangs; the link detects a
/// dead or stopped peer sooner.
const STREAM_PROGRESS_MAX: Duration = Duration::from_secs(10);

/// Longest wait for the reply to entries that are due to be purged. They block the purge, so a hung
/// peer would otherwise let the log grow until its link times out.
const UNKEPT_WAIT_MAX: Duration = Duration::from_millis(500);

/// How long a new commit index waits to piggyback on entries, at most twice over. This only delays
/// apply on followers, while a separate frame would cost every node as much as an entry.
const COMMIT_HOLD: Duration = Duration::from_millis(5);

/// A frame with fewer bytes of entries must be answered before the next is sent. Entries proposed
/// meanwhile then share one frame, disk write and reply (a fifth of a 4 KiB write's CPU at a depth
/// of 32). Larger frames are pipelined, so that network and disk work in parallel.
const PIPELINE_FRAME_BYTES: usize = 256 << 10;

/// Least time between small frames to a follower that the majority does not need. Each of its
/// frames then carries several writes, which saves a quarter of a lone write's CPU time. If the
/// other follower stalls, one write takes this much longer.
const SPARE_INTERVAL: Duration = Duration::from_millis(2);

type Request = AppendEntriesRequest<TypeConfig>;

/// One running stream: a task sends, answers arrive in order.
pub(super) struct OpenStream {
    sender: Rc<Sender>,
    replies: UnboundedReceiver<Result<Frame, PeerError>>,
    round_trip: Histogram,
    failed: bool,
    _sending: OwnedTask,
}

impl OpenStream {
    pub(super) fn start(
        client: &RaftClient,
        connection: Connection,
        input: impl Stream<Item = Request> + Unpin + 'static,
    ) -> Self {
        let (id, replies) = connection.open_stream();
        let progress = Progress::new(client.env.now());
        let sender = Rc::new(Sender { client: client.clone(), connection, id, progress });
        let _sending = OwnedTask(client.env.spawn(sender.clone().run(input)));
        let round_trip = metrics::histogram!("ballast_stage_seconds", "stage" => "follower");
        Self { sender, replies, round_trip, failed: false, _sending }
    }

    /// The next answer. The stream ends after the first failure.
    pub(super) async fn next(mut self) -> Option<(Rpc<AppendResult<TypeConfig>>, Self)> {
        if self.failed {
            return None;
        }
        let Sender { client, progress, .. } = &*self.sender;
        let result = loop {
            if let Some(error) = progress.error.borrow_mut().take() {
                break Err(unreachable(error));
            }
            let waiting = !progress.unanswered.borrow().is_empty();
            if !waiting && progress.ended.get() {
                return None;
            }
            let (now, acks) = (client.env.now(), &client.net.acks);
            let waited = now.since(progress.since.get());
            let left = STREAM_PROGRESS_MAX.saturating_sub(waited);
            if waiting && left.is_zero() {
                break Err(unreachable(PeerError::TimedOut));
            }
            if progress.holds_log(acks.wanted_gone(), now) {
                break Err(unreachable(PeerError::BehindRetention));
            }
            let pause = left.min(UNKEPT_WAIT_MAX / 2);
            tokio::select! {
                biased;
                reply = self.replies.recv() => break self.handle_reply(reply),
                () = progress.changed.notified() => {}
                () = client.env.sleep(pause), if waiting => {}
            }
        };
        self.failed = !matches!(result, Ok(Ok(_)));
        Some((result, self))
    }

    fn handle_reply(
        &self,
        reply: Option<Result<Frame, PeerError>>,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let Sender { client, progress, .. } = &*self.sender;
        let reply = reply.unwrap_or(Err(PeerError::ConnectionEnded)).map_err(unreachable)?;
        let now = client.env.now();
        progress.since.set(now);
        let sent = progress.unanswered.borrow_mut().pop_front();
        progress.received.notify_one();
        let Some(sent @ Sent { asked, skips_damaged, .. }) = sent else {
            return Err(unreachable(PeerError::Refused("an answer to nothing".into())));
        };
        self.round_trip.record(now.since(asked.sent).as_secs_f64());
        match client.note_answer(asked, &reply.body)? {
            // openraft did not ask about that entry, so the conflict must not steer its search for
            // the matching index.
            Err(AppendError::Conflict { .. }) if skips_damaged => {
                Err(unreachable(PeerError::BehindRetention))
            }
            Ok(matched) if client.has_applied(matched) => {
                progress.note_spare(&sent);
                Ok(Ok(matched))
            }
            result => Ok(result),
        }
    }
}

impl Drop for OpenStream {
    fn drop(&mut self) {
        self.sender.connection.close_stream(self.sender.id);
        self.sender.send_end();
    }
}

struct Sent {
    asked: Asked,
    /// The size of its entries; 0 if it has none.
    bytes: usize,
    /// The index of the entry before its own; 0 if there is none.
    after: u64,
    /// See [`RaftClient::skip_damaged`].
    skips_damaged: bool,
}

impl Sent {
    fn is_small(&self) -> bool {
        (1..PIPELINE_FRAME_BYTES).contains(&self.bytes)
    }
}

struct Progress {
    /// The frames without an answer, oldest first.
    unanswered: RefCell<VecDeque<Sent>>,
    ended: Cell<bool>,
    /// When the oldest unanswered frame became the oldest.
    since: Cell<Instant>,
    error: RefCell<Option<PeerError>>,
    changed: tokio::sync::Notify,
    received: tokio::sync::Notify,
    /// The next frame waits until then.
    rests_until: Cell<Option<Instant>>,
}

impl Progress {
    fn new(now: Instant) -> Self {
        let (unanswered, ended, error, changed, received, rests_until) = Default::default();
        Self { unanswered, ended, since: Cell::new(now), error, changed, received, rests_until }
    }

    /// Notes that the entries of `sent` were committed before its answer came.
    fn note_spare(&self, sent: &Sent) {
        if sent.is_small() {
            self.rests_until.set(Some(sent.asked.sent.after(SPARE_INTERVAL)));
        }
    }

    /// Whether entries up to `wanted_gone` have waited too long for an answer. That may be the
    /// answer to a frame without entries, because openraft sends them only after it.
    fn holds_log(&self, wanted_gone: u64, now: Instant) -> bool {
        let unanswered = self.unanswered.borrow();
        unanswered.front().is_some_and(|sent| {
            sent.after < wanted_gone && now.since(sent.asked.sent) >= UNKEPT_WAIT_MAX
        })
    }

    fn may_send(&self) -> bool {
        let unanswered = self.unanswered.borrow();
        !unanswered.iter().any(Sent::is_small)
            && unanswered.len() < STREAM_UNANSWERED_FRAMES_MAX
            && unanswered.iter().map(|sent| sent.bytes).sum::<usize>() < STREAM_UNANSWERED_BYTES_MAX
    }

    fn push(&self, sent: Sent) {
        let mut unanswered = self.unanswered.borrow_mut();
        if unanswered.is_empty() {
            self.since.set(sent.asked.sent);
        }
        unanswered.push_back(sent);
    }
}

struct Sender {
    client: RaftClient,
    connection: Connection,
    id: u64,
    progress: Progress,
}

impl Sender {
    async fn run(self: Rc<Self>, input: impl Stream<Item = Request> + Unpin) {
        // Every node acts on the cluster group's entries, and administrators wait for that.
        let holds = self.client.group_id() != GroupId::CLUSTER;
        let mut requests = Requests { input, holds, held: None, last: None, timer: None };
        let outcome = self.send_all(&mut requests).await;
        self.progress.error.replace(outcome.err());
        self.send_end();
        self.progress.ended.set(true);
        self.progress.changed.notify_one();
    }

    fn send_end(&self) {
        let _ = self.connection.send(self.client.frame(Kind::AppendEnd, self.id, Bytes::new()));
    }

    async fn send_all(
        &self,
        requests: &mut Requests<impl Stream<Item = Request> + Unpin>,
    ) -> Result<(), PeerError> {
        let (Self { client, progress, .. }, mut is_first) = (self, true);
        loop {
            while !progress.may_send() {
                progress.received.notified().await;
            }
            if let Some(rest) =
                progress.rests_until.take().map(|until| until.since(client.env.now()))
                && !rest.is_zero()
            {
                client.env.sleep(rest).await;
            }
            let Some(mut request) = requests.next(&client.env).await else { return Ok(()) };
            if waits_for(&request, client.net.acks.unsendable()) {
                return Err(PeerError::BehindRetention);
            }
            let skips_damaged = client.skip_damaged(&mut request);
            // Later terms' ids and edges arrive as entries.
            let history = std::mem::take(&mut is_first).then(|| client.term_history());
            self.send(&request, &history.unwrap_or_default(), skips_damaged).await?;
            if skips_damaged {
                // The next stream starts after the last entry that the member confirms.
                return Ok(());
            }
        }
    }

    async fn send(
        &self,
        request: &Request,
        history: &TermHistory,
        skips_damaged: bool,
    ) -> Result<(), PeerError> {
        let (body, payload) = codec::encode_append(request, history);
        let after = request.prev_log_id.map_or(0, |prev| prev.index);
        let bytes = match request.entries.is_empty() {
            true => 0,
            false => body.len() + payload.iter().map(Bytes::len).sum::<usize>(),
        };
        let asked = self.client.asked_by(request);
        self.progress.push(Sent { asked, bytes, after, skips_damaged });
        // The time limits run from here, because a hung follower's queue may never drain.
        self.progress.changed.notify_one();
        // Wait on a full queue instead of restarting: a follower catches up only as fast as its
        // disk.
        let frame = Frame { payload, ..self.client.frame(Kind::Append, self.id, body) };
        self.connection.send_in_turn(frame).await
    }
}

/// Whether this request is empty because entries up to `unsendable` can't be read. A stream that
/// waited for them would block their purge for ever.
pub(super) fn waits_for(request: &Request, unsendable: Option<u64>) -> bool {
    let below = request.prev_log_id.is_some_and(|prev| Some(prev.index) < unsendable);
    below && request.entries.is_empty()
}

/// A stream's requests, minus commit-only requests that the next request supersedes.
///
/// openraft matches replies to requests by log id alone, so it misses no reply to a dropped
/// request.
struct Requests<S> {
    input: S,
    /// Whether commit-only requests wait for the next.
    holds: bool,
    held: Option<Request>,
    /// The last entry sent. An empty request that follows it is not a probe of the follower's log.
    last: Option<LogId>,
    /// With the value of `last` at its start. Started for the first held request, and restarted
    /// only after it fires. Starting a timer costs a system call, so held requests share one.
    timer: Option<(LocalBoxFuture<'static, ()>, Option<LogId>)>,
}

impl<S: Stream<Item = Request> + Unpin> Requests<S> {
    async fn next(&mut self, clock: &Env) -> Option<Request> {
        loop {
            let request = if self.held.is_some() {
                let start = || (clock.sleep(COMMIT_HOLD).boxed_local(), self.last);
                let (timer, last) = self.timer.get_or_insert_with(start);
                let is_idle = *last == self.last;
                tokio::select! {
                    biased;
                    request = self.input.next() => request,
                    () = timer => {
                        self.timer = None;
                        // While entries keep coming, the next of them will carry the index.
                        match is_idle {
                            true => return self.held.take(),
                            false => continue,
                        }
                    }
                }
            } else {
                self.input.next().await
            };
            // A later request carries at least the same commit index, so it replaces the held one.
            let Some(request) = request else { return self.held.take() };
            self.held = None;
            match request.entries.last() {
                Some(entry) => self.last = Some(entry.log_id),
                None if self.holds && self.last.is_some() && self.last == request.prev_log_id => {
                    self.held = Some(request);
                    continue;
                }
                None => {}
            }
            return Some(request);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_leaves_only_so_much_unanswered() {
        let sent = |bytes| {
            let progress = Progress::new(Instant(0));
            while progress.may_send() {
                let asked = Asked { term: 1, sent: Instant(0), acknowledged: None };
                progress.push(Sent { asked, bytes, after: 0, skips_damaged: false });
            }
            progress.unanswered.take().len()
        };
        assert_eq!([0, PIPELINE_FRAME_BYTES, 1 << 20].map(sent), [32, 32, 8]);
    }

    #[test]
    fn only_an_unanswered_small_frame_holds_the_next_one_back() {
        let progress = Progress::new(Instant(0));
        for (at, bytes, may_send) in
            [(5, 0, true), (6, PIPELINE_FRAME_BYTES, true), (7, 4096, false)]
        {
            let asked = Asked { term: 1, sent: Instant(at), acknowledged: None };
            progress.push(Sent { asked, bytes, after: 0, skips_damaged: false });
            assert_eq!(progress.may_send(), may_send, "{bytes} bytes");
            assert_eq!(progress.since.get(), Instant(5), "the wait counts from the oldest frame");
        }
    }
}
