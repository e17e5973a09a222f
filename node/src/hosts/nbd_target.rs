//! NBD clients: the socket, the session, and the commands in flight. Steps 1, 2 and 8 of a write.
//!
//! One task per connection; what several of one client have in common is [`crate::nbd_lanes`]. It begins on shard 0, which listens, and travels to the volume's shard
//! when the client opens an export. It reads only while the session wants input, so what a client may have
//! in flight is bounded by the session; a write's payload goes from the socket straight into an
//! aligned, pooled buffer.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use ballast_block::limits::{NBD_CONNECTIONS_MAX, NBD_HANDSHAKE_SECONDS_MAX};
use ballast_block::{IoError, IoReply, ShardId};
use ballast_env::Env;
use ballast_env::network::Listener;
use ballast_nbd::{
    Access, CommandId, Event, OpenExport, Purpose, Session, SuspendedHandshake, Want,
};
use bytes::Buf;
use futures_util::future::{FutureExt, LocalBoxFuture, join};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::Hosts;
use super::client::VolumeClient;
use super::nbd_exports::{Exports, Opened};
use super::nbd_lanes::Place;
use crate::shards::Arrival;

/// Pause after an accept that failed, for want of file descriptors maybe.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long a client may take over its last answers, and over closing its side, before it is cut off.
pub(crate) const CLOSING_MAX: Duration = Duration::from_secs(1);

/// Shortest time from a request to the end of its session for want of room.
const HELD_MIN: Duration = Duration::from_secs(10);

/// Bytes thrown away at once while a client closes its side.
const UNREAD_BYTES: usize = 16 << 10;

impl<E: Env> Hosts<E> {
    /// Waits until every client's connection is closed, but not for one that does not close its side.
    pub(crate) async fn all_closed(&self) {
        let closed = async {
            loop {
                let next = self.nbd_closed.notified();
                if self.nbd_connections.get() == 0 {
                    return;
                }
                next.await;
            }
        };
        tokio::select! {
            biased;
            () = closed => {}
            () = self.env.sleep(CLOSING_MAX) => {}
        }
    }

    /// Goes on with a connection that another shard of this node accepted.
    pub(crate) fn resume_nbd(
        self: &Rc<Self>,
        stream: E::Stream,
        handshake: SuspendedHandshake,
        open: OpenExport,
        from: String,
    ) {
        if self.nbd_connections.get() >= NBD_CONNECTIONS_MAX {
            tracing::warn!(from, limit = NBD_CONNECTIONS_MAX, "too many NBD clients");
            return;
        }
        let connection = Connection::new(self.clone(), stream, from, Session::resume(handshake));
        self.env.spawn(connection.run(Some(open)));
    }
}

pub(crate) async fn accept<E: Env, L>(hosts: Rc<Hosts<E>>, listener: L)
where
    L: Listener<Stream = E::Stream>,
{
    loop {
        let accepted = listener.accept().await;
        match accepted {
            Ok((_, from)) if hosts.nbd_connections.get() >= NBD_CONNECTIONS_MAX => {
                tracing::warn!(from, limit = NBD_CONNECTIONS_MAX, "too many NBD clients");
            }
            Ok((stream, from)) => {
                let connection = Connection::new(hosts.clone(), stream, from, Session::new());
                hosts.env.spawn(connection.run(None));
            }
            Err(error) => {
                tracing::warn!(%error, "can't accept an NBD client");
                hosts.env.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

type Completion = (CommandId, Result<IoReply, IoError>);

struct Connection<E: Env> {
    hosts: Rc<Hosts<E>>,
    stream: E::Stream,
    from: String,
    session: Session,
    client: Option<Rc<VolumeClient<E>>>,
    /// Its place among the connections of its client, if that has several to write by.
    place: Option<Place<E>>,
    /// Completes when the session of that place has ended.
    others_ended: LocalBoxFuture<'static, ()>,
    running: FuturesUnordered<LocalBoxFuture<'static, Completion>>,
    attached: Rc<Cell<bool>>,
    /// Whether the client asks again what a session leaves without an answer.
    holds: bool,
    /// Of the cluster's state when the volume's size was looked at last.
    revision_seen: u64,
    _counted: Counted<E>,
}

/// A connection among those that the limit is for.
struct Counted<E: Env>(Rc<Hosts<E>>);

impl<E: Env> Counted<E> {
    fn new(hosts: Rc<Hosts<E>>) -> Self {
        hosts.nbd_connections.set(hosts.nbd_connections.get() + 1);
        Self(hosts)
    }
}

impl<E: Env> Drop for Counted<E> {
    fn drop(&mut self) {
        self.0.nbd_connections.set(self.0.nbd_connections.get() - 1);
        self.0.nbd_closed.notify_waiters();
    }
}

/// How serving a connection ended.
enum Served {
    /// The client has said good-bye, or its session is over.
    Ended,
    /// The export is another shard's.
    Elsewhere(ShardId, OpenExport),
}

impl<E: Env> Connection<E> {
    fn new(hosts: Rc<Hosts<E>>, stream: E::Stream, from: String, mut session: Session) -> Self {
        session.share(hosts.request_memory.clone());
        let running = FuturesUnordered::new();
        let (client, place, attached) = (None, None, Rc::default());
        let others_ended = std::future::pending().boxed_local();
        let _counted = Counted::new(hosts.clone());
        let revision_seen = 0;
        Self {
            hosts,
            stream,
            from,
            session,
            client,
            place,
            others_ended,
            running,
            attached,
            holds: false,
            revision_seen,
            _counted,
        }
    }

    /// Serves the client; `asked` is what it waits for already.
    async fn run(mut self, asked: Option<OpenExport>) {
        let mut stopping = self.hosts.stopping.subscribe();
        let limit = self.hosts.env.sleep(Duration::from_secs(NBD_HANDSHAKE_SECONDS_MAX));
        let attached = self.attached.clone();
        let handshake = async move {
            limit.await;
            if attached.get() {
                std::future::pending::<()>().await;
            }
        };
        let served = tokio::select! {
            biased;
            served = self.serve(asked) => served,
            _ = stopping.wait_for(|&stop| stop) => Ok(Served::Ended),
            () = handshake => Err(io::ErrorKind::TimedOut.into()),
        };
        let sound = served.is_ok();
        match served {
            Ok(Served::Ended) if self.client.is_none() => {}
            Ok(Served::Ended) => tracing::info!(from = self.from, "NBD client detached"),
            Ok(Served::Elsewhere(shard, open)) => return self.hand_over(shard, open),
            Err(error) => tracing::info!(from = self.from, %error, "NBD client gone"),
        }
        self.session.stop_waiting();
        if *stopping.borrow() {
            self.session.begin_shutdown();
        }
        let good_bye = sound && !self.session.is_over() && self.session.commands_in_flight() == 0;
        match (&self.place, &self.client) {
            (Some(_), _) if good_bye => {}
            // Before the connection is closed: what the client does then comes too late.
            (Some(place), _) => place.end(),
            (None, Some(client)) => client.let_go(),
            (None, None) => {}
        }
        let Self { hosts, stream, mut session, client, place, mut running, _counted, .. } = self;
        // What is in flight runs to its end: dropped half-way, a write would leave its lock while
        // its entry is on its way.
        let in_flight = async {
            tokio::select! {
                biased;
                _ = stopping.wait_for(|&stop| stop) => {}
                () = async { while running.next().await.is_some() {} } => {}
            }
        };
        let closed = async {
            if sound {
                tokio::select! {
                    biased;
                    // A client that is gone by now has nothing left to hear.
                    _ = close(stream, &mut session) => {}
                    () = hosts.env.sleep(CLOSING_MAX) => {}
                }
            }
        };
        join(in_flight, closed).await;
        drop((session, _counted));
        let left_behind = match place {
            Some(place) => place.depart(good_bye),
            None => client,
        };
        if let Some(client) = left_behind {
            client.detach().await;
        }
    }

    async fn serve(&mut self, asked: Option<OpenExport>) -> io::Result<Served> {
        if let Some(open) = asked {
            self.open(open, true).await?;
        }
        loop {
            self.note_growth();
            while let Some(event) = self.session.next_event().map_err(io::Error::other)? {
                match event {
                    Event::OpenExport(open) => {
                        if let Some(shard) = self.shard_elsewhere(&open) {
                            flush(&mut self.stream, &mut self.session).await?;
                            return Ok(Served::Elsewhere(shard, open));
                        }
                        self.open(open, false).await?;
                    }
                    event => self.handle(event),
                }
            }
            if self.session.is_over() || matches!(self.session.want(), Want::Close) {
                return Ok(Served::Ended);
            }
            poll_fn(|context| self.poll_progress(context)).await?;
        }
    }

    /// A volume may grow while a client uses it; looked at when the cluster's state has changed, or
    /// another client here was told so before it has.
    fn note_growth(&mut self) {
        let Some(client) = &self.client else { return };
        let revision = self.hosts.cluster.state().revision();
        if self.revision_seen != revision || client.size_told() > 0 {
            self.revision_seen = revision;
            self.session.grow(client.size_now());
        }
    }

    /// The shard of this node that serves the export, if it is another one and there.
    fn shard_elsewhere(&self, open: &OpenExport) -> Option<ShardId> {
        let shard = self.exports().volume_of(open).ok()?.shard;
        let elsewhere = open.purpose == Purpose::Attach && shard != self.hosts.shard;
        (elsewhere && self.hosts.doors.door(shard).is_ok()).then_some(shard)
    }

    /// The only way out of a shard; what the client sent and was not looked at goes along.
    fn hand_over(self, shard: ShardId, open: OpenExport) {
        let Self { hosts, stream, from, session, .. } = self;
        let handed = hosts.doors.door(shard).map(|door| (door, hosts.env.detach(stream)));
        match handed {
            Ok((door, Ok(stream))) => {
                let handshake = Box::new(session.suspend());
                door.send(Arrival::Nbd { stream, handshake, open, from });
            }
            Ok((_, Err(error))) => tracing::warn!(from, %error, "NBD client not handed over"),
            Err(error) => tracing::warn!(from, %error, "NBD client not handed over"),
        }
    }

    /// Does whatever can be done now: completions, sending, receiving.
    fn poll_progress(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut progress = false;
        if self.others_ended.poll_unpin(context).is_ready() {
            self.others_ended = std::future::pending().boxed_local();
            self.session.end();
            return Poll::Ready(Ok(()));
        }
        while let Poll::Ready(Some((id, result))) = self.running.poll_next_unpin(context) {
            self.session.complete(id, result);
            progress = true;
        }
        while self.session.replies().has_remaining() {
            match self.poll_send(context) {
                Poll::Ready(Ok(())) => progress = true,
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => break,
            }
        }
        if !progress && let Want::Read { first, .. } = self.session.want() {
            let mut buffer = ReadBuf::new(first);
            match Pin::new(&mut self.stream).poll_read(context, &mut buffer) {
                Poll::Ready(Ok(())) => {
                    let count = buffer.filled().len();
                    if count == 0 {
                        return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                    }
                    self.session.received(count);
                    progress = true;
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => {}
            }
        }
        if progress || self.session.poll_memory(context.waker()).is_ready() {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }

    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll_send(&mut self.stream, &mut self.session, context)
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::ListExports => {
                let names = self.exports().volume_names();
                self.session.exports_listed(names);
            }
            Event::OpenExport(_) => unreachable!("taken by the caller"),
            Event::PayloadBuffer { length } => {
                self.session.payload_buffer(self.hosts.buffers.get(length));
            }
            Event::Command { id, command } => {
                let handle = self.session.handle_of(id);
                if self.place.as_ref().is_some_and(|place| !place.may_run(handle)) {
                    return self.session.end();
                }
                let client = self.client.clone().expect("commands follow an attachment");
                let holds = self.holds.then(|| self.hosts.env.clone());
                self.running.push(Box::pin(async move {
                    let result = match holds {
                        Some(env) => held(&env, client.run(command)).await,
                        None => client.run(command).await,
                    };
                    (id, result)
                }));
            }
        }
    }

    fn exports(&self) -> Exports<'_, E> {
        Exports { hosts: &self.hosts, from: &self.from }
    }

    /// Opens an export, unless the client hangs up first: it may have attached through another node
    /// by then, and this attachment would fence that one.
    async fn open(&mut self, open: OpenExport, handed_over: bool) -> io::Result<()> {
        let exports = Exports { hosts: &self.hosts, from: &self.from };
        let fences = open.purpose == Purpose::Attach && open.name.access != Access::ReadOnly;
        let opened = tokio::select! {
            biased;
            error = hang_up(&mut self.stream, &mut self.session), if fences => return Err(error),
            opened = exports.open_in_time(&open, handed_over) => opened,
        };
        let info = opened.map(|Opened { info, client, place }| {
            if let Some(place) = &place {
                self.others_ended = place.ended().boxed_local();
            }
            self.attached.set(client.is_some());
            (self.client, self.place, self.holds) = (client, place, open.name.holds);
            info
        });
        self.session.export_opened(info);
        Ok(())
    }
}

/// Returns when a client that waits in its handshake has gone. What it sends ahead is kept.
async fn hang_up<S: AsyncRead + Unpin>(stream: &mut S, session: &mut Session) -> io::Error {
    while let Some(space) = session.read_ahead() {
        match stream.read(space).await {
            Ok(0) => return io::ErrorKind::UnexpectedEof.into(),
            Ok(count) => session.received(count),
            Err(error) => return error,
        }
    }
    std::future::pending().await
}

fn poll_send<S: AsyncWrite + Unpin>(
    stream: &mut S,
    session: &mut Session,
    context: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    const SLICES_MAX: usize = 64;
    let replies = session.replies();
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let used = replies.chunks_vectored(&mut slices);
    let sent = Pin::new(stream).poll_write_vectored(context, &slices[..used]);
    match sent {
        Poll::Ready(Ok(0)) => Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
        Poll::Ready(Ok(count)) => {
            replies.advance(count);
            Poll::Ready(Ok(()))
        }
        Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
        Poll::Pending => Poll::Pending,
    }
}

async fn flush<S: AsyncWrite + Unpin>(stream: &mut S, session: &mut Session) -> io::Result<()> {
    while session.replies().has_remaining() {
        poll_fn(|context| poll_send(stream, session, context)).await?;
    }
    Ok(())
}

/// Sends what is answered, says that no more follows, and waits for the client to close. A socket that
/// is closed while it holds bytes that nobody read takes back what is still on its way to the client.
async fn close<S>(mut stream: S, session: &mut Session) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    flush(&mut stream, session).await?;
    stream.shutdown().await?;
    let mut unread = vec![0; UNREAD_BYTES];
    while stream.read(&mut unread).await? > 0 {}
    Ok(())
}

/// What a client hears that asks again: of a full pool, or a lost majority, nothing but the session's end. Its
/// file system would take the error for one of the disk.
async fn held<E: Env>(
    env: &E,
    command: impl Future<Output = Result<IoReply, IoError>>,
) -> Result<IoReply, IoError> {
    let begun = env.now();
    match command.await {
        Err(IoError::NoSpace | IoError::TimedOut) => {
            // A node may be configured to refuse at once; sessions must not follow each other so.
            env.sleep(HELD_MIN.saturating_sub(env.now().since(begun))).await;
            Err(IoError::ShuttingDown)
        }
        result => result,
    }
}
