//! The contracts of the [`Env`] traits, as checks that every implementation runs.
//!
//! Owns only the checks. A failing check panics and names the broken contract. Checks leave nothing
//! behind but files in the folder they were given. [`all`] runs every check.

use std::cell::{Cell, RefCell};
use std::io::{ErrorKind, IoSlice};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::{AlignedBuf, BLOCK_SIZE};
use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;

use crate::disk::{File, OpenMode};
use crate::network::Address;
use crate::spawn::OwnedTask;
use crate::{AnyFile, AnyStream, Env};

const BLOCK: u64 = BLOCK_SIZE as u64;

/// Runs every check. `folder` must exist and be empty. `env` must be able to listen on `address`
/// (TCP, port 0) and connect to it.
pub async fn all(env: &Env, folder: &Path, address: &Address) {
    monotonic(env).await;
    sleep_order(env).await;
    random(env);
    detached(env).await;
    aborted(env).await;
    files(env, folder).await;
    connections(env, address).await;
}

/// Runs all futures at once, and waits for all.
async fn together<T: 'static>(
    env: &Env,
    futures: Vec<impl Future<Output = T> + 'static>,
) -> Vec<T> {
    let mut results = Vec::new();
    for future in futures {
        let (sender, receiver) = oneshot::channel();
        let _detached = env.spawn(async move { drop(sender.send(future.await)) });
        results.push(receiver);
    }
    let mut values = Vec::new();
    for result in results {
        values.push(result.await.expect("the task ran to its end"));
    }
    values
}

/// The clock never goes back, and a sleep lasts at least its duration by that clock.
async fn monotonic(env: &Env) {
    let mut last = env.now();
    for millis in [0, 1, 5, 20] {
        let asked = Duration::from_millis(millis);
        env.sleep(asked).await;
        let now = env.now();
        assert!(now >= last, "the monotonic clock went back");
        assert!(now.since(last) >= asked, "a sleep of {asked:?} took {:?}", now.since(last));
        last = now;
    }
    assert!(env.wall_ms() > 0, "the wall clock shows a time after 1970");
}

/// Sleeps wake in the order of their deadlines, not in the order they started.
async fn sleep_order(env: &Env) {
    let woken = Rc::new(RefCell::new(Vec::new()));
    let sleeps = [60_u64, 20, 40, 0].map(|millis| {
        let (env, woken) = (env.clone(), woken.clone());
        async move {
            env.sleep(Duration::from_millis(millis)).await;
            woken.borrow_mut().push(millis);
        }
    });
    together(env, sleeps.into()).await;
    assert_eq!(*woken.borrow(), [0, 20, 40, 60], "sleeps ended out of order");
}

/// Random numbers and ids do not repeat.
fn random(env: &Env) {
    let numbers: std::collections::BTreeSet<u64> = (0..100).map(|_| env.random_u64()).collect();
    assert_eq!(numbers.len(), 100, "100 random numbers of 64 bits repeat");
    assert_ne!(env.random_16(), env.random_16(), "two ids are equal");
}

/// A task keeps running after its handle is dropped.
async fn detached(env: &Env) {
    let (sender, receiver) = oneshot::channel();
    let pause = env.sleep(Duration::from_millis(2));
    drop(env.spawn(async move {
        pause.await;
        sender.send(7).expect("the check waits for it");
    }));
    assert_eq!(receiver.await, Ok(7), "a detached task ended early");
}

/// Dropping an [`OwnedTask`] aborts the task: its state is dropped and it never resumes.
async fn aborted(env: &Env) {
    let went_on = Rc::new(Cell::new(false));
    let (held, ended) = oneshot::channel::<()>();
    let (pause, flag) = (env.sleep(Duration::from_hours(1)), went_on.clone());
    let task = OwnedTask(env.spawn(async move {
        pause.await;
        flag.set(true);
        drop(held);
    }));
    env.sleep(Duration::from_millis(1)).await;
    assert!(!task.0.is_finished(), "a task that sleeps has ended");
    drop(task);
    assert!(ended.await.is_err(), "what an aborted task owned is dropped");
    assert!(!went_on.get(), "an aborted task ran on");
}

/// Every check of files; each uses a file of its own in `folder`.
pub async fn files(env: &Env, folder: &Path) {
    round_trip(env, &folder.join("round-trip")).await;
    parts_back_to_back(env, &folder.join("parts")).await;
    many_parts(env, &folder.join("many-parts")).await;
    exclusive(env, &folder.join("exclusive")).await;
    create_new(env, &folder.join("create-new")).await;
    read_only(env, &folder.join("read-only")).await;
    read_locked(env, &folder.join("read-locked")).await;
    bounds(env, &folder.join("bounds")).await;
    concurrent(env, &folder.join("concurrent")).await;
    dropped(env, &folder.join("dropped")).await;
    discard(env, &folder.join("discard")).await;
}

async fn create(env: &Env, path: &Path, blocks: u64) -> AnyFile {
    let mode = OpenMode::CreateNew { size: blocks * BLOCK };
    env.open(path, mode).await.expect("a new file can be created")
}

/// `blocks` blocks of contents that differ from block to block and from `tag` to `tag`.
fn pattern(tag: u64, blocks: usize) -> AlignedBuf {
    let mut buffer = AlignedBuf::zeroed(blocks * BLOCK_SIZE);
    for (index, word) in buffer.as_chunks_mut::<8>().0.iter_mut().enumerate() {
        let value = (tag + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ index as u64;
        word.copy_from_slice(&value.to_le_bytes());
    }
    buffer
}

async fn read(file: &impl File, offset: u64, blocks: usize) -> AlignedBuf {
    let (result, buffer) = file.read_at(offset, AlignedBuf::zeroed(blocks * BLOCK_SIZE)).await;
    result.expect("a read inside the file");
    assert_eq!(buffer.len(), blocks * BLOCK_SIZE, "a read keeps the buffer's length");
    buffer
}

/// Written data reads back after the file is reopened; a new file reads as zeroes.
async fn round_trip(env: &Env, path: &Path) {
    let file = create(env, path, 8).await;
    assert_eq!(file.size(), 8 * BLOCK);
    assert!(read(&file, 0, 8).await.iter().all(|&byte| byte == 0), "a new file reads as zeroes");
    file.write_at(2 * BLOCK, vec![pattern(1, 3).freeze()]).await.expect("write");
    file.write_at(3 * BLOCK, vec![pattern(2, 1).freeze()]).await.expect("overwrite");
    file.write_at(0, vec![]).await.expect("nothing to write");
    drop(file);
    let file = env.open(path, OpenMode::Exclusive).await.expect("open again");
    assert_eq!(file.size(), 8 * BLOCK, "the size stays");
    assert!(read(&file, 0, 2).await.iter().all(|&byte| byte == 0));
    let first = pattern(1, 3);
    assert_eq!(*read(&file, 2 * BLOCK, 1).await, first[..BLOCK_SIZE]);
    assert_eq!(*read(&file, 3 * BLOCK, 1).await, *pattern(2, 1));
    assert_eq!(*read(&file, 4 * BLOCK, 1).await, first[2 * BLOCK_SIZE..]);
    assert!(read(&file, 5 * BLOCK, 3).await.iter().all(|&byte| byte == 0));
}

/// The parts of one write follow each other without a gap, whatever their sizes.
async fn parts_back_to_back(env: &Env, path: &Path) {
    let file = create(env, path, 16).await;
    let whole = pattern(3, 6).freeze();
    let parts =
        vec![pattern(4, 1).freeze(), whole.slice(2 * BLOCK_SIZE..), whole.slice(..BLOCK_SIZE)];
    let expected = parts.concat();
    file.write_at(BLOCK, parts).await.expect("write");
    assert_eq!(*read(&file, BLOCK, 6).await, *expected);
    assert!(read(&file, 7 * BLOCK, 9).await.iter().all(|&byte| byte == 0));
}

/// More parts than one system call takes.
async fn many_parts(env: &Env, path: &Path) {
    const PARTS: usize = 2500;
    let file = create(env, path, PARTS as u64).await;
    let source = pattern(5, PARTS).freeze();
    // Backwards, so that no two neighbours of the file are neighbours in memory.
    let block = |index: usize| source.slice(index * BLOCK_SIZE..(index + 1) * BLOCK_SIZE);
    let parts: Vec<Bytes> = (0..PARTS).rev().map(block).collect();
    let expected = parts.concat();
    file.write_at(0, parts).await.expect("write");
    assert!(*read(&file, 0, PARTS).await == *expected, "a write of many parts reads differently");
}

/// An exclusive open keeps others out until its file is dropped.
async fn exclusive(env: &Env, path: &Path) {
    let first = create(env, path, 1).await;
    let second = env.open(path, OpenMode::Exclusive).await.err().expect("locked by its creator");
    assert_eq!(second.kind(), ErrorKind::WouldBlock);
    drop(first);
    let third = env.open(path, OpenMode::Exclusive).await.expect("unlocked by the drop");
    let fourth = env.open(path, OpenMode::Exclusive).await.err().expect("locked again");
    assert_eq!(fourth.kind(), ErrorKind::WouldBlock);
    drop(third);
    let missing = path.with_extension("missing");
    for mode in [OpenMode::Exclusive, OpenMode::ReadOnly] {
        let error = env.open(&missing, mode).await.err().expect("does not exist");
        assert_eq!(error.kind(), ErrorKind::NotFound);
    }
}

/// `CreateNew` never touches a file that exists.
async fn create_new(env: &Env, path: &Path) {
    let file = create(env, path, 2).await;
    file.write_at(0, vec![pattern(6, 2).freeze()]).await.expect("write");
    drop(file);
    let again = env.open(path, OpenMode::CreateNew { size: 4 * BLOCK }).await;
    assert_eq!(again.err().expect("exists").kind(), ErrorKind::AlreadyExists);
    let file = env.open(path, OpenMode::Exclusive).await.expect("open");
    assert_eq!(*read(&file, 0, 2).await, *pattern(6, 2), "its contents stay");
}

/// A read-only open succeeds while the owner holds the file, sees its writes, and can't write.
async fn read_only(env: &Env, path: &Path) {
    let owner = create(env, path, 2).await;
    let reader = env.open(path, OpenMode::ReadOnly).await.expect("open beside the owner");
    owner.write_at(0, vec![pattern(7, 1).freeze()]).await.expect("write");
    assert_eq!(*read(&reader, 0, 1).await, *pattern(7, 1));
    let refused = reader.write_at(0, vec![pattern(8, 1).freeze()]).await;
    assert_eq!(refused.expect_err("read only").kind(), ErrorKind::PermissionDenied);
    let refused = reader.discard(0, BLOCK).await;
    assert_eq!(refused.expect_err("read only").kind(), ErrorKind::PermissionDenied);
    assert_eq!(*read(&reader, 0, 1).await, *pattern(7, 1));
}

/// A locking reader can open the file only while no owner holds it, locks owners out, and can't
/// write.
async fn read_locked(env: &Env, path: &Path) {
    let owner = create(env, path, 2).await;
    owner.write_at(0, vec![pattern(7, 1).freeze()]).await.expect("write");
    let refused = env.open(path, OpenMode::ReadLocked).await.err().expect("locked by its owner");
    assert_eq!(refused.kind(), ErrorKind::WouldBlock);
    drop(owner);
    let reader = env.open(path, OpenMode::ReadLocked).await.expect("unlocked by the drop");
    assert_eq!(*read(&reader, 0, 1).await, *pattern(7, 1));
    let refused = reader.write_at(0, vec![pattern(8, 1).freeze()]).await;
    assert_eq!(refused.expect_err("read only").kind(), ErrorKind::PermissionDenied);
    let refused = env.open(path, OpenMode::Exclusive).await.err().expect("locked by the reader");
    assert_eq!(refused.kind(), ErrorKind::WouldBlock);
    drop(reader);
    env.open(path, OpenMode::Exclusive).await.expect("unlocked by the drop");
}

/// I/O past the end fails and changes nothing. A failed read returns its buffer.
async fn bounds(env: &Env, path: &Path) {
    let file = create(env, path, 4).await;
    for offset in [3 * BLOCK, 4 * BLOCK, 1 << 50] {
        let buffer = pattern(9, 2);
        let memory = buffer.as_ptr();
        let (result, buffer) = file.read_at(offset, buffer).await;
        assert_eq!(result.expect_err("past the end").kind(), ErrorKind::UnexpectedEof);
        assert_eq!(buffer.as_ptr(), memory, "the same buffer comes back with an error");
        assert_eq!(buffer.len(), 2 * BLOCK_SIZE);
        let written = file.write_at(offset, vec![pattern(9, 2).freeze()]).await;
        assert_eq!(written.expect_err("past the end").kind(), ErrorKind::InvalidInput);
        let discarded = file.discard(offset, 2 * BLOCK).await;
        assert_eq!(discarded.expect_err("past the end").kind(), ErrorKind::InvalidInput);
    }
    assert!(read(&file, 0, 4).await.iter().all(|&byte| byte == 0), "nothing was written");
}

/// More concurrent writes and reads than any device queue or ring holds.
async fn concurrent(env: &Env, path: &Path) {
    const WRITES: u64 = 1000;
    let file = Rc::new(create(env, path, 2 * WRITES).await);
    let write = |index: u64| {
        let file = file.clone();
        let parts = vec![pattern(index, 1).freeze(), pattern(index + WRITES, 1).freeze()];
        async move { file.write_at(2 * index * BLOCK, parts).await.expect("write") }
    };
    together(env, (0..WRITES).map(write).collect()).await;
    let check = |index: u64| {
        let file = file.clone();
        async move {
            let found = read(&*file, 2 * index * BLOCK, 2).await;
            assert_eq!(found[..BLOCK_SIZE], *pattern(index, 1), "write {index}");
            assert_eq!(found[BLOCK_SIZE..], *pattern(index + WRITES, 1), "write {index}");
        }
    };
    together(env, (0..WRITES).map(check).collect()).await;
}

/// Dropping futures and the file hurts neither the operations nor the next opener.
async fn dropped(env: &Env, path: &Path) {
    const WRITES: u64 = 64;
    let file = create(env, path, WRITES).await;
    for index in 0..WRITES {
        let mut write = Box::pin(file.write_at(index * BLOCK, vec![pattern(index, 1).freeze()]));
        let mut read = Box::pin(file.read_at(index * BLOCK, AlignedBuf::zeroed(BLOCK_SIZE)));
        // One poll starts them.
        tokio::select! {
            biased;
            _ = &mut write => {}
            _ = &mut read => {}
            () = std::future::ready(()) => {}
        }
    }
    drop(file);
    let file = loop {
        match env.open(path, OpenMode::Exclusive).await {
            Ok(file) => break file,
            // Some operations are still in flight and hold the file open.
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                env.sleep(Duration::from_millis(1)).await;
            }
            Err(error) => panic!("open again: {error}"),
        }
    };
    for index in 0..WRITES {
        let found = read(&file, index * BLOCK, 1).await;
        let zero = found.iter().all(|&byte| byte == 0);
        assert!(zero || *found == *pattern(index, 1), "block {index} was never written so");
    }
}

/// A discarded range reads as zeroes or as before and can be rewritten. Its neighbours are intact.
async fn discard(env: &Env, path: &Path) {
    let file = create(env, path, 16).await;
    let before = pattern(10, 16);
    file.write_at(0, vec![pattern(10, 16).freeze()]).await.expect("write");
    file.discard(4 * BLOCK, 8 * BLOCK).await.expect("discard");
    file.discard(0, 0).await.expect("nothing to discard");
    let found = read(&file, 0, 16).await;
    assert_eq!(found[..4 * BLOCK_SIZE], before[..4 * BLOCK_SIZE]);
    assert_eq!(found[12 * BLOCK_SIZE..], before[12 * BLOCK_SIZE..]);
    for (index, block) in found.chunks(BLOCK_SIZE).enumerate() {
        let zero = block.iter().all(|&byte| byte == 0);
        assert!(zero || *block == before[index * BLOCK_SIZE..][..BLOCK_SIZE]);
    }
    file.write_at(6 * BLOCK, vec![pattern(11, 2).freeze()]).await.expect("write again");
    assert_eq!(*read(&file, 6 * BLOCK, 2).await, *pattern(11, 2));
    assert_eq!(file.size(), 16 * BLOCK, "the size stays");
}

/// Runs every connection check, listening on `address` (port 0 for TCP).
pub async fn connections(env: &Env, address: &Address) {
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

async fn read_all(stream: &mut (impl AsyncRead + Unpin)) -> Vec<u8> {
    let mut received = Vec::new();
    stream.read_to_end(&mut received).await.expect("read");
    received
}

/// All bytes arrive once and in order, for plain and vectored writes of any size.
async fn order(env: &Env, address: &Address) {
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
    assert!(read_all(&mut receiver).await == expected, "the bytes arrived changed");
}

/// Both ends send on one connection: each request is echoed back.
async fn both_directions(env: &Env, address: &Address) {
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
async fn closed(env: &Env, address: &Address) {
    let (mut sender, mut receiver) = pair(env, address).await;
    sender.write_all(b"last words").await.expect("write");
    drop(sender);
    assert_eq!(read_all(&mut receiver).await, b"last words");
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
async fn half_closed(env: &Env, address: &Address) {
    let (mut asker, mut answerer) = pair(env, address).await;
    asker.write_all(b"ask").await.expect("write");
    asker.shutdown().await.expect("shutdown");
    assert_eq!(read_all(&mut answerer).await, b"ask");
    answerer.write_all(b"answer").await.expect("write");
    drop(answerer);
    assert_eq!(read_all(&mut asker).await, b"answer");
}

/// Detaching and adopting a connection repeatedly, with bytes in flight both ways, neither loses
/// nor adds any.
async fn handed_on(env: &Env, address: &Address) {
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
    let (sender, answers) = oneshot::channel();
    let _receiving = env.spawn(async move {
        drop(sender.send(read_all(&mut reader).await));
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
async fn handed_on_when_closed(env: &Env, address: &Address) {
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
    assert_eq!(read_all(&mut asker).await, b"answer");
}

/// Connecting to a closed listener's address is refused.
async fn refused(env: &Env, address: &Address) {
    let listener = env.listen(address).await.expect("listen");
    let place = listener.address();
    drop(listener);
    let error = env.connect(&place).await.err().expect("nobody listens");
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}

/// Two listeners on port 0 get different ports. A port in use is refused, and a released port can
/// be bound again.
async fn ports(env: &Env, address: &Address) {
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
