//! The sending half of a stream of AppendEntries: one frame per request.
//!
//! Step 5 of a write: `crates/node/src/peers/append_stream.rs` passes openraft's requests in, and
//! the frames go to `crates/node/src/peers/connection.rs`. After a small frame the next one waits
//! for the reply, and so carries more entries. Large frames are pipelined, up to a limit.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::GroupId;
use ballast_env::Env;
use ballast_env::clock::Instant;
use ballast_raft_store::replica::TermHistory;
use ballast_raft_store::types::{LogId, TypeConfig};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;

use super::connection::{Connection, PeerError};
use super::raft_codec as codec;
use super::raft_net::{Asked, RaftClient};
use super::wire::{Frame, Kind};
use crate::limits::{STREAM_UNANSWERED_BYTES_MAX, STREAM_UNANSWERED_FRAMES_MAX};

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

/// A frame that waits for its answer.
pub(super) struct Sent {
    pub asked: Asked,
    /// The size of its entries; 0 if it has none.
    pub bytes: usize,
    /// The index of the entry before its own; 0 if there is none.
    pub after: u64,
    /// See [`RaftClient::skip_damaged`].
    pub skips_damaged: bool,
}

impl Sent {
    fn is_small(&self) -> bool {
        (1..PIPELINE_FRAME_BYTES).contains(&self.bytes)
    }
}

/// What the two halves of a stream share.
pub(super) struct Progress {
    /// The frames without an answer, oldest first.
    pub unanswered: RefCell<VecDeque<Sent>>,
    pub ended: Cell<bool>,
    /// When the oldest unanswered frame became the oldest.
    pub since: Cell<Instant>,
    pub error: RefCell<Option<PeerError>>,
    pub changed: tokio::sync::Notify,
    /// Notified on each reply.
    pub received: tokio::sync::Notify,
    /// The next frame waits until then.
    rests_until: Cell<Option<Instant>>,
}

impl Progress {
    pub fn new(now: Instant) -> Self {
        let (unanswered, ended, error, changed, received, rests_until) = Default::default();
        Self { unanswered, ended, since: Cell::new(now), error, changed, received, rests_until }
    }

    /// Notes that the entries of `sent` were committed before its answer came.
    pub fn note_spare(&self, sent: &Sent) {
        if sent.is_small() {
            self.rests_until.set(Some(sent.asked.sent.after(SPARE_INTERVAL)));
        }
    }

    /// Whether the next frame may go.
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

/// The task that sends a stream's frames.
pub(super) struct Sender {
    pub client: RaftClient,
    pub connection: Connection,
    pub id: u64,
    pub progress: Rc<Progress>,
}

impl Sender {
    pub async fn run<S>(self, mut input: S)
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    {
        // Every node acts on the cluster group's entries, and administrators wait for that.
        let holds = self.client.group_id() != GroupId::CLUSTER;
        let mut requests =
            Requests { input: &mut input, holds, held: None, last: None, timer: None };
        let outcome = self.send_all(&mut requests).await;
        self.progress.error.replace(outcome.err());
        let _ = self.connection.send(self.client.frame(Kind::AppendEnd, self.id, Bytes::new()));
        self.progress.ended.set(true);
        self.progress.changed.notify_one();
    }

    async fn send_all<S>(&self, requests: &mut Requests<'_, S>) -> Result<(), PeerError>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    {
        let (Self { client, progress, .. }, mut is_first) = (self, true);
        loop {
            while !progress.may_send() {
                progress.received.notified().await;
            }
            if let Some(rest) = progress.rests_until.take().map(|it| it.since(client.env.now()))
                && !rest.is_zero()
            {
                client.env.sleep(rest).await;
            }
            let Some(mut request) = requests.next(&client.env).await else { return Ok(()) };
            if waits_for(&request, client.acks.unsendable()) {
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
        request: &AppendEntriesRequest<TypeConfig>,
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
pub(super) fn waits_for(
    request: &AppendEntriesRequest<TypeConfig>,
    unsendable: Option<u64>,
) -> bool {
    let below = request.prev_log_id.is_some_and(|prev| Some(prev.index) < unsendable);
    below && request.entries.is_empty()
}

/// A stream's requests, minus commit-only requests that the next request supersedes.
///
/// openraft matches replies to requests by log id alone, so it misses no reply to a dropped
/// request.
struct Requests<'a, S> {
    input: &'a mut S,
    /// Whether commit-only requests wait for the next.
    holds: bool,
    held: Option<AppendEntriesRequest<TypeConfig>>,
    /// The last entry sent. An empty request that follows it is not a probe of the follower's log.
    last: Option<LogId>,
    /// With the value of `last` at its start. Started for the first held request, and restarted
    /// only after it fires. Starting a timer costs a system call, so held requests share one.
    timer: Option<(LocalBoxFuture<'static, ()>, Option<LogId>)>,
}

impl<S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin> Requests<'_, S> {
    async fn next(&mut self, clock: &Env) -> Option<AppendEntriesRequest<TypeConfig>> {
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
