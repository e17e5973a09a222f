use std::io::{ErrorKind, IoSlice};

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::network::Address;
use crate::{AnyStream, Env};

/// Runs every connection check, listening on `address` (port 0 for TCP).
pub async fn all(env: &Env, address: &Address) {
    order(env, address).await;
    both_directions(env, address).await;
    closed(env, address).await;
    half_closed(env, address).await;
    handed_on(env, address).await;
    handed_on_when_closed(env, address).await;
    refused(env, address).await;
    ports(env, address).await;
}

async fn pair(env: &Env, address: &Address) -> (AnyStream, AnyStream) {
    let listener = env.listen(address).await.expect("listen");
    let place = listener.address();
    let (connected, accepted) = tokio::join!(env.connect(&place), listener.accept());
    let (stream, peer) = accepted.expect("accept");
    assert!(!peer.is_empty(), "the other side has a name");
    (connected.expect("connect"), stream)
}

/// All bytes arrive once and in order, for plain and vectored writes of any size.
pub async fn order(env: &Env, address: &Address) {
    let (mut sender, mut receiver) = pair(env, address).await;
    let bytes: Vec<u8> = (0..3_000_000_u32).map(|index| (index % 251) as u8).collect();
    let expected = bytes.clone();
    let _detached = env.spawn(async move {
        let (plain, vectored) = bytes.split_at(1_000_000);
        for piece in plain.chunks(77_777) {
            sender.write_all(piece).await.expect("write");
        }
        let mut rest = vectored;
        while !rest.is_empty() {
            let (first, second) = rest.split_at(rest.len().min(1000));
            let second = &second[..second.len().min(100_000)];
            let parts = [IoSlice::new(first), IoSlice::new(&[]), IoSlice::new(second)];
            let written = sender.write_vectored(&parts).await.expect("vectored write");
            assert!(written > 0 && written <= first.len() + second.len());
            rest = &rest[written..];
        }
        sender.shutdown().await.expect("shutdown");
    });
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).await.expect("read");
    assert!(received == expected, "the bytes arrived changed");
}

/// Both ends send on one connection: each request is echoed back.
pub async fn both_directions(env: &Env, address: &Address) {
    let (mut client, mut server) = pair(env, address).await;
    let _detached = env.spawn(async move {
        let mut word = [0; 8];
        while server.read_exact(&mut word).await.is_ok() {
            server.write_all(&word).await.expect("answer");
        }
    });
    for number in 0..200_u64 {
        client.write_all(&number.to_le_bytes()).await.expect("ask");
        let mut word = [0; 8];
        client.read_exact(&mut word).await.expect("answer");
        assert_eq!(u64::from_le_bytes(word), number);
    }
}

/// When a stream is dropped, the peer reads the bytes sent so far, then EOF.
pub async fn closed(env: &Env, address: &Address) {
    let (mut sender, mut receiver) = pair(env, address).await;
    sender.write_all(b"last words").await.expect("write");
    drop(sender);
    let mut received = Vec::new();
    receiver.read_to_end(&mut received).await.expect("read");
    assert_eq!(received, b"last words");
    let error = loop {
        // The first writes may succeed: the peer's reset has not arrived yet.
        if let Err(error) = receiver.write_all(&[0; 100_000]).await {
            break error;
        }
    };
    let kinds = [ErrorKind::BrokenPipe, ErrorKind::ConnectionReset, ErrorKind::ConnectionAborted];
    assert!(kinds.contains(&error.kind()), "writing to a closed stream: {error}");
}

/// After `shutdown`, the other direction still works.
pub async fn half_closed(env: &Env, address: &Address) {
    let (mut asker, mut answerer) = pair(env, address).await;
    asker.write_all(b"ask").await.expect("write");
    asker.shutdown().await.expect("shutdown");
    let mut question = Vec::new();
    answerer.read_to_end(&mut question).await.expect("read");
    assert_eq!(question, b"ask");
    answerer.write_all(b"answer").await.expect("write");
    drop(answerer);
    let mut answer = Vec::new();
    asker.read_to_end(&mut answer).await.expect("read");
    assert_eq!(answer, b"answer");
}

/// Detaching and adopting a connection repeatedly, with bytes in flight both ways, neither loses
/// nor adds any.
pub async fn handed_on(env: &Env, address: &Address) {
    let (client, mut server) = pair(env, address).await;
    let bytes: Vec<u8> = (0..2_000_000_u32).map(|index| (index % 251) as u8).collect();
    let (mut reader, mut writer) = tokio::io::split(client);
    let sent = bytes.clone();
    let _sending = env.spawn(async move {
        for piece in sent.chunks(77_777) {
            writer.write_all(piece).await.expect("write");
        }
        writer.shutdown().await.expect("shutdown");
    });
    let (sender, answers) = tokio::sync::oneshot::channel();
    let _receiving = env.spawn(async move {
        let mut received = Vec::new();
        reader.read_to_end(&mut received).await.expect("read");
        drop(sender.send(received));
    });
    let mut received = Vec::new();
    for answer in bytes.chunks(50_000) {
        let detached = server.detach().expect("detach");
        server = detached.adopt().expect("adopt");
        server.write_all(answer).await.expect("write");
        let mut piece = [0; 30_000];
        let count = server.read(&mut piece).await.expect("read");
        received.extend(&piece[..count]);
    }
    server.read_to_end(&mut received).await.expect("read");
    drop(server);
    assert!(received == bytes, "the bytes arrived changed");
    assert!(answers.await.expect("all was read") == bytes, "the answers arrived changed");
}

/// An EOF sent before a connection is detached is still read after it is adopted, and the other
/// direction still works. Dropping a detached connection sends EOF to the peer.
pub async fn handed_on_when_closed(env: &Env, address: &Address) {
    let (mut asker, mut answerer) = pair(env, address).await;
    asker.write_all(b"ask").await.expect("write");
    asker.shutdown().await.expect("shutdown");
    let mut question = [0; 3];
    answerer.read_exact(&mut question).await.expect("read");
    let detached = answerer.detach().expect("detach");
    let mut answerer = detached.adopt().expect("adopt");
    assert_eq!(answerer.read(&mut question).await.expect("read"), 0);
    answerer.write_all(b"answer").await.expect("write");
    drop(answerer.detach().expect("detach"));
    let mut answer = Vec::new();
    asker.read_to_end(&mut answer).await.expect("read");
    assert_eq!(answer, b"answer");
}

/// Connecting to a closed listener's address is refused.
pub async fn refused(env: &Env, address: &Address) {
    let listener = env.listen(address).await.expect("listen");
    let place = listener.address();
    drop(listener);
    let error = env.connect(&place).await.err().expect("nobody listens");
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}

/// Two listeners on port 0 get different ports. A port in use is refused, and a released port can
/// be bound again.
pub async fn ports(env: &Env, address: &Address) {
    let Address::Tcp(_) = address else { return };
    let first = env.listen(address).await.expect("listen");
    let second = env.listen(address).await.expect("listen again");
    let (Address::Tcp(one), Address::Tcp(two)) = (first.address(), second.address()) else {
        panic!("a TCP listener has a TCP address");
    };
    assert!(one.port() != 0 && two.port() != 0 && one != two);
    let taken = env.listen(&first.address()).await.err().expect("taken");
    assert_eq!(taken.kind(), ErrorKind::AddrInUse);
    let place = first.address();
    drop(first);
    let again = env.listen(&place).await.expect("free again");
    assert_eq!(again.address(), place);
}
