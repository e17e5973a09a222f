//! A byte stream that is plain at first, and may turn to TLS.
//!
//! The socket stays apart from the state of TLS, so a connection can move to another thread, or
//! into the kernel. A write may leave ciphertext behind: **flush before waiting for an answer**.

use std::future::poll_fn;
use std::io::{self, BufRead, IoSlice, Write};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustls::pki_types::ServerName;
use rustls::{AlertDescription, ClientConnection, Connection, ConnectionTrafficSecrets};
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use webpki::KeyUsage;
use zeroize::Zeroizing;

use crate::certificates::{Certificates, Configs, Profile};
use crate::identity::Certified;
use crate::limits::{KEY_BYTES_MAX, READ_BYTES, UNSENT_BYTES_MAX};
use crate::verifier::{Unproven, Verifier};

/// The first byte of a client's hello. None of Ballast's protocols begins with it.
const HANDSHAKE_RECORD: u8 = 0x16;

/// Why TLS has failed. It travels inside an [`io::Error`].
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum TlsError {
    /// The other side has hung up, or said something else, in answer to the hello.
    #[error(
        "the peer does not answer with TLS. Check the address, and that the node's configuration \
         has [tls]"
    )]
    NotSpoken,
    /// This side does not trust the other.
    #[error("the peer's certificate {0}")]
    Untrusted(String),
    /// The other side does not trust this one.
    #[error("the peer rejected this side's certificate: {0}")]
    Rejected(&'static str),
    #[error("TLS failed: {0}")]
    Broken(String),
}

impl TlsError {
    pub fn within(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// Whether both sides speak TLS, and one does not trust the other.
    pub fn is_distrust(&self) -> bool {
        matches!(self, Self::Untrusted(_) | Self::Rejected(_))
    }
}

impl From<TlsError> for io::Error {
    fn from(error: TlsError) -> Self {
        io::Error::other(error)
    }
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        use rustls::CertificateError::{Other, UnknownIssuer};
        use rustls::Error::{AlertReceived, InvalidCertificate, NoCertificatesPresented};
        match error {
            InvalidCertificate(UnknownIssuer) => {
                Self::Untrusted(Unproven::UnknownIssuer.to_string())
            }
            InvalidCertificate(Other(why)) => Self::Untrusted(why.to_string()),
            InvalidCertificate(why) => Self::Untrusted(format!("is not valid ({why})")),
            NoCertificatesPresented => {
                Self::Untrusted("is missing. Create one with `ballastctl cluster issue`".to_owned())
            }
            AlertReceived(AlertDescription::UnknownCA) => {
                Self::Rejected("the peer's ca.pem lacks the CA that issued the certificate")
            }
            AlertReceived(
                AlertDescription::CertificateUnknown
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateRequired,
            ) => Self::Rejected(
                "the certificate may be for another cluster. See the peer's log for the \
                     reason",
            ),
            other => Self::Broken(other.to_string()),
        }
    }
}

/// What a kernel needs to go on with one direction of a connection, by AES-128-GCM.
pub struct RecordKey {
    pub key: Zeroizing<[u8; 16]>,
    /// The nonce of record 0.
    pub iv: [u8; 12],
    /// The number of the next record.
    pub sequence: u64,
}

/// A stream that is plain or has TLS.
pub struct Secured<S> {
    socket: S,
    /// A byte that [`Self::is_offered_tls`] has read, and nobody has taken.
    first: Option<u8>,
    tls: Option<Box<Tls>>,
}

struct Tls {
    connection: Connection,
    /// `None` during the handshake.
    peer: Option<Certified>,
    input: Box<[u8]>,
    /// The part of `input` that rustls has not taken.
    unread: Range<usize>,
    sent: u64,
    received: u64,
    /// The bound of both.
    bytes_max: u64,
}

impl<S> Secured<S> {
    pub fn new(socket: S) -> Self {
        Self { socket, first: None, tls: None }
    }

    /// The other side's certificate, once a handshake has proved it.
    pub fn peer(&self) -> Option<&Certified> {
        self.tls.as_ref()?.peer.as_ref()
    }

    /// The bytes of TLS that the socket has taken.
    pub fn tls_bytes_sent(&self) -> u64 {
        self.tls.as_ref().map_or(0, |tls| tls.sent)
    }

    /// The same connection on what `change` makes of its socket.
    pub fn move_to<T>(self, change: impl FnOnce(S) -> io::Result<T>) -> io::Result<Secured<T>> {
        Ok(Secured { socket: change(self.socket)?, first: self.first, tls: self.tls })
    }

    /// The socket, and its keys for sending and receiving if it is a client's with
    /// [`Profile::Host`].
    ///
    /// # Errors
    /// If bytes are buffered in either direction, which would be lost.
    pub fn into_socket(self) -> io::Result<(S, Option<[RecordKey; 2]>)> {
        let Some(mut tls) = self.tls else { return Ok((self.socket, None)) };
        if !tls.unread.is_empty() || tls.connection.reader().into_first_chunk().is_ok() {
            return Err(TlsError::Broken("the server sent unexpected data".to_owned()).into());
        }
        let secrets = tls.connection.dangerous_extract_secrets().map_err(TlsError::from)?;
        let keys = [secrets.tx, secrets.rx].map(|(sequence, secrets)| {
            let ConnectionTrafficSecrets::Aes128Gcm { key, iv } = secrets else {
                unreachable!("the profile has one suite")
            };
            let key = Zeroizing::new(key.as_ref().try_into().expect("it has 128 bits"));
            RecordKey { key, iv: iv.as_ref().try_into().expect("it has 96 bits"), sequence }
        });
        Ok((self.socket, Some(keys)))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Secured<S> {
    /// Waits for a new client's first byte, and tells whether it begins TLS. The byte stays unread.
    pub async fn is_offered_tls(&mut self) -> io::Result<bool> {
        let first = self.socket.read_u8().await?;
        self.first = Some(first);
        Ok(first == HANDSHAKE_RECORD)
    }

    /// The server's side of a handshake. The caller sets the deadline.
    ///
    /// # Errors
    /// The socket's, or a [`TlsError`]. The stream is then of no use.
    pub async fn accept(&mut self, own: &Certificates, profile: Profile) -> io::Result<()> {
        let Configs { server, verifier, .. } = own.configs(profile);
        let connection = rustls::ServerConnection::new(server).map_err(TlsError::from)?;
        self.shake_hands(connection.into(), profile, &verifier).await
    }

    /// The client's side of a handshake with any node of the cluster. The server checks the client
    /// last, so its refusal is the error of the first read.
    pub async fn connect(&mut self, own: &Certificates, profile: Profile) -> io::Result<()> {
        let any = ServerName::try_from("ballast").expect("it is a name");
        let Configs { client, verifier, .. } = own.configs(profile);
        let connection = ClientConnection::new(client, any).map_err(TlsError::from)?;
        let shaken = self.shake_hands(connection.into(), profile, &verifier).await;
        let has_hello =
            self.tls.as_ref().and_then(|tls| tls.connection.protocol_version()).is_some();
        shaken.map_err(|error| if has_hello { error } else { TlsError::NotSpoken.into() })
    }

    /// Waits until a read would not, and takes nothing.
    pub async fn until_readable(&mut self) -> io::Result<()> {
        let Self { socket, tls: Some(tls), .. } = self else { return Ok(()) };
        while tls.connection.reader().into_first_chunk().is_err() {
            if !poll_fn(|context| tls.poll_receive(socket, context)).await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        Ok(())
    }

    async fn shake_hands(
        &mut self,
        mut connection: Connection,
        profile: Profile,
        verifier: &Verifier,
    ) -> io::Result<()> {
        assert!(self.tls.is_none(), "TLS is begun twice");
        connection.set_buffer_limit(Some(UNSENT_BYTES_MAX));
        let mut input: Box<[u8]> = vec![0; READ_BYTES].into();
        let first = self.first.take().inspect(|&first| input[0] = first);
        let unread = 0..usize::from(first.is_some());
        let bytes_max = if profile == Profile::Host { KEY_BYTES_MAX } else { u64::MAX };
        let tls = Tls { connection, peer: None, input, unread, sent: 0, received: 0, bytes_max };
        let (socket, tls) = (&mut self.socket, self.tls.insert(Box::new(tls)));
        loop {
            poll_fn(|context| tls.poll_send(socket, context)).await?;
            if !tls.connection.is_handshaking() {
                break;
            }
            if !poll_fn(|context| tls.poll_receive(socket, context)).await? {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let chain = tls.connection.peer_certificates().expect("both sides must show one");
        let usage = match tls.connection {
            Connection::Client(_) => KeyUsage::server_auth(),
            Connection::Server(_) => KeyUsage::client_auth(),
        };
        // A second time, because rustls does not pass on at which CA the chain has ended.
        let peer = verifier.verify(&chain[0], &chain[1..], usage);
        tls.peer = Some(peer.expect("the verifier has accepted it"));
        Ok(())
    }
}

impl Tls {
    /// Gives rustls some ciphertext. False at the end of the stream. That needs no `close_notify`,
    /// because each of our protocols notices a message that is cut short.
    fn poll_receive<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<bool>> {
        if self.unread.is_empty() {
            let mut space = ReadBuf::new(&mut self.input);
            ready!(Pin::new(&mut *socket).poll_read(context, &mut space))?;
            self.unread = 0..space.filled().len();
            self.received += self.unread.len() as u64;
            self.check_key()?;
        }
        let taken = self.connection.read_tls(&mut &self.input[self.unread.clone()])?;
        self.unread.start += taken;
        if let Err(error) = self.connection.process_new_packets() {
            // The alert that says why. The other side does without it if the socket is full.
            let _ = self.poll_send(socket, context);
            return Poll::Ready(Err(TlsError::from(error).into()));
        }
        Poll::Ready(Ok(taken > 0))
    }

    /// Ready once the socket has taken all ciphertext.
    fn poll_send<S: AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        while self.connection.wants_write() {
            match self.connection.write_tls(&mut Polled { socket, context }) {
                Ok(0) => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                Ok(count) => self.sent += count as u64,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
                Err(error) => return Poll::Ready(Err(error)),
            }
        }
        Poll::Ready(self.check_key())
    }

    fn check_key(&self) -> io::Result<()> {
        match self.sent.max(self.received) < self.bytes_max {
            true => Ok(()),
            false => {
                Err(TlsError::Broken("the TLS session key is used up. Reconnect".to_owned()).into())
            }
        }
    }

    fn poll_read<S: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        socket: &mut S,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = out.filled().len();
        while out.remaining() > 0 {
            let mut reader = self.connection.reader();
            match reader.fill_buf() {
                Ok([]) => break,
                Ok(plain) => {
                    let count = plain.len().min(out.remaining());
                    out.put_slice(&plain[..count]);
                    reader.consume(count);
                }
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => break,
                Err(_) if self.unread.is_empty() && out.filled().len() > before => break,
                Err(_) => {
                    if !ready!(self.poll_receive(socket, context))? {
                        break;
                    }
                }
            }
        }
        Poll::Ready(Ok(()))
    }
}

/// A socket as rustls writes to it.
struct Polled<'a, 'b, S> {
    socket: &'a mut S,
    context: &'a mut Context<'b>,
}

impl<S: AsyncWrite + Unpin> Write for Polled<'_, '_, S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match Pin::new(&mut *self.socket).poll_write_vectored(self.context, parts) {
            Poll::Ready(written) => written,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Secured<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, first, tls } = self.get_mut();
        if let Some(tls) = tls {
            return tls.poll_read(socket, context, out);
        }
        match first.take_if(|_| out.remaining() > 0) {
            Some(first) => {
                out.put_slice(&[first]);
                Poll::Ready(Ok(()))
            }
            None => Pin::new(socket).poll_read(context, out),
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Secured<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, tls, .. } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(socket).poll_write_vectored(context, parts) };
        ready!(tls.poll_send(socket, context))?;
        let taken = tls.connection.writer().write_vectored(parts)?;
        // What the socket does not take now waits for the next write or flush.
        let _ = tls.poll_send(socket, context)?;
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        self.tls.is_some() || self.socket.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls, .. } = self.get_mut();
        if let Some(tls) = tls {
            ready!(tls.poll_send(socket, context))?;
        }
        Pin::new(socket).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls, .. } = self.get_mut();
        if let Some(tls) = tls {
            tls.connection.send_close_notify();
            ready!(tls.poll_send(socket, context))?;
        }
        Pin::new(socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ballast_block::ClusterId;
    use rustls::crypto::aws_lc_rs::default_provider;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    use super::*;
    use crate::{Authority, CertificateError, Files, Key, Order};

    fn authority(cluster: u8) -> Authority {
        Authority::new(ClusterId::from_bytes([cluster; 16]), Key::generate().unwrap(), 0).unwrap()
    }

    /// It expired in 1970.
    fn files(by: &Authority, identity: &str) -> Files {
        let (identity, lifetime) = (identity.parse().unwrap(), Duration::from_mins(1));
        let order = Order::new(identity, 1000, lifetime);
        by.issue(&order, &Key::generate().unwrap()).unwrap()
    }

    fn loaded(files: Files) -> Certificates {
        Certificates::new(files, default_provider()).unwrap()
    }

    fn trusting(mut files: Files, also: &Authority) -> Certificates {
        files.trust.extend(also.certificate());
        loaded(files)
    }

    /// Both ends after a handshake and the server's first byte, over a pipe that holds `room`.
    async fn meet(
        client: &Certificates,
        server: &Certificates,
        room: usize,
    ) -> [Result<Secured<DuplexStream>, String>; 2] {
        let (near, far) = duplex(room);
        let (mut near, mut far) = (Secured::new(near), Secured::new(far));
        let connect = async move {
            near.connect(client, Profile::Host).await?;
            near.read_u8().await.map(|_| near)
        };
        let accept = async move {
            assert!(far.is_offered_tls().await?);
            far.accept(server, Profile::Host).await?;
            far.write_u8(1).await?;
            far.flush().await.map(|()| far)
        };
        <[io::Result<_>; 2]>::from(tokio::join!(connect, accept))
            .map(|end| end.map_err(|error| error.to_string()))
    }

    async fn errors(client: &Certificates, server: &Certificates) -> String {
        let ends = meet(client, server, 1 << 16).await;
        ends.map(|end| end.err().expect("both ends fail")).join(" / ")
    }

    #[tokio::test]
    async fn expired_certificates_prove_both_ends_and_data_passes_a_narrow_pipe() {
        let ca = authority(1);
        let (host, node) = (loaded(files(&ca, "host/h")), loaded(files(&ca, "node/n")));
        let [mut near, mut far] = meet(&host, &node, 1000).await.map(Result::unwrap);
        assert_eq!((near.peer(), far.peer()), (Some(&node.own()), Some(&host.own())));
        assert_eq!((host.own().issued, host.own().expires), (1000, 1060));
        let (sent, mut received) =
            (Vec::from_iter((0..300_000).map(|number| number as u8)), Vec::new());
        let send = async {
            near.write_all(&sent).await?;
            near.shutdown().await
        };
        tokio::try_join!(send, far.read_to_end(&mut received)).unwrap();
        assert!(sent == received);
    }

    #[tokio::test]
    async fn each_end_learns_why_it_is_refused() {
        let (ca, second, foreign) = (authority(1), authority(1), authority(2));
        let node = loaded(files(&ca, "node/n"));
        let said = errors(&trusting(files(&second, "admin/a"), &ca), &node).await;
        assert!(said.contains("ca.pem lacks the CA") && said.contains("is from a CA"), "{said}");
        let said = errors(&loaded(files(&second, "admin/a")), &node).await;
        assert!(said.starts_with("the peer's certificate is from a CA"), "{said}");
        let shared = trusting(files(&ca, "node/n"), &foreign);
        let said = errors(&trusting(files(&foreign, "admin/a"), &ca), &shared).await;
        assert!(said.contains("is for cluster 01010101"), "{said}");
        let said = errors(&loaded(files(&ca, "admin/a")), &loaded(files(&ca, "host/h"))).await;
        assert!(said.contains("host/h, which is not a storage node"), "{said}");
    }

    #[tokio::test]
    async fn a_plain_client_keeps_its_first_byte_and_a_plain_server_is_named() {
        let (mut near, far) = duplex(1 << 16);
        let mut far = Secured::new(far);
        near.write_all(b"BL").await.unwrap();
        assert!(!far.is_offered_tls().await.unwrap());
        assert_eq!(far.read_u16().await.unwrap().to_be_bytes(), *b"BL");
        far.write_all(b"NBDMAGIC").await.unwrap();
        let own = loaded(files(&authority(1), "node/n"));
        let error = Secured::new(near).connect(&own, Profile::General).await.unwrap_err();
        assert_eq!(TlsError::within(&error), Some(&TlsError::NotSpoken));
    }

    #[tokio::test]
    async fn a_connection_ends_when_its_key_is_used_up() {
        let ca = authority(1);
        let (host, node) = (loaded(files(&ca, "host/h")), loaded(files(&ca, "node/n")));
        let [_near, mut far] = meet(&host, &node, 1 << 16).await.map(Result::unwrap);
        far.tls.as_mut().unwrap().sent = KEY_BYTES_MAX - 1000;
        far.write_all(&[0; 900]).await.unwrap();
        assert!(far.write_all(&[0; 900]).await.unwrap_err().to_string().contains("used up"));
    }

    #[test]
    fn a_renewal_that_is_half_done_changes_nothing_and_says_why() {
        let ca = authority(1);
        let (old, new) = (files(&ca, "node/n"), files(&ca, "node/n"));
        let own = loaded(old.clone());
        let cut = new.chain[..new.chain.len() / 2].to_vec();
        let distrust = authority(1).certificate().to_vec();
        for (files, words) in [
            (Files { chain: new.chain.clone(), ..old.clone() }, "does not match the certificate"),
            (Files { chain: cut, ..new.clone() }, "cert.pem has an incomplete"),
            (Files { trust: Vec::new(), ..new.clone() }, "ca.pem is empty"),
            (Files { trust: distrust, ..new.clone() }, "is from a CA"),
            (files(&ca, "node/other"), "node/other"),
        ] {
            assert!(!own.renew(Ok(files)));
            let problem = own.problem().as_ref().map(CertificateError::to_string).unwrap();
            assert!(problem.contains(words), "{problem}");
        }
        assert!(!own.renew(Ok(old)) && own.problem().is_none());
        assert!(own.renew(Ok(new)));
    }
}
