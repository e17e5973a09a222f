//! What a volume or snapshot must hold, kept in memory beside it.

use ballast_e2e::cluster::{Cluster, MIB};
use ballast_e2e::nbd::{Connection, READ, TRIM, WRITE};

use super::{attach, ctl};

pub const BLOCK: usize = 4096;
/// The longest request.
const PIECE: usize = MIB as usize;

/// The expected contents of the volume or snapshot `name`.
#[derive(Clone)]
pub struct Image {
    pub name: String,
    bytes: Vec<u8>,
}

impl Image {
    /// An existing volume that was never written.
    pub fn blank(name: &str, mib: u64) -> Image {
        Image { name: name.to_owned(), bytes: vec![0; (mib * MIB) as usize] }
    }

    /// The same contents under another name.
    pub fn named(&self, name: &str) -> Image {
        Image { name: name.to_owned(), bytes: self.bytes.clone() }
    }

    /// Takes a snapshot of this volume.
    #[track_caller]
    pub fn snapshot(&self, cluster: &Cluster, name: &str) -> Image {
        ctl(cluster, &format!("snapshot create {name} --volume {}", self.name));
        self.named(name)
    }

    /// Clones this "snapshot" or "volume" into a volume of `mib`, which may be larger.
    #[track_caller]
    pub fn clone_as(&self, cluster: &Cluster, kind: &str, name: &str, mib: u64) -> Image {
        let mut clone = self.named(name);
        clone.bytes.resize((mib * MIB) as usize, 0);
        let size = match clone.bytes.len() == self.bytes.len() {
            true => String::new(),
            false => format!(" --size {mib}MiB"),
        };
        ctl(cluster, &format!("volume create {name} --from-{kind} {} --wait{size}", self.name));
        cluster.wait_known(name);
        clone
    }

    /// Writes through node 1. Each block gets `stamp` and its own offset.
    #[track_caller]
    pub fn write(&mut self, cluster: &Cluster, stamp: u8, offset: u64, length: u64) {
        let mut connection = open(&cluster.uri_of(1, &self.name));
        let written = &mut self.bytes[offset as usize..(offset + length) as usize];
        written.fill(stamp);
        for (block, at) in
            written.as_chunks_mut::<BLOCK>().0.iter_mut().zip((offset..).step_by(BLOCK))
        {
            block[..8].copy_from_slice(&at.to_be_bytes());
        }
        for (piece, at) in written.chunks(PIECE).zip((offset..).step_by(PIECE)) {
            connection.send(WRITE, at, at, piece).expect("the node takes a write");
            assert_done(&mut connection);
        }
    }

    /// Trims whole blocks through node 1.
    #[track_caller]
    pub fn trim(&mut self, cluster: &Cluster, offset: u64, length: u64) {
        let mut connection = open(&cluster.uri_of(1, &self.name));
        connection.send_head(TRIM, 0, offset, length as u32).expect("the node takes a trim");
        assert_done(&mut connection);
        self.bytes[offset as usize..(offset + length) as usize].fill(0);
    }

    /// Compares all of an export with this image.
    #[track_caller]
    pub fn assert_at(&self, uri: &str) {
        let mut connection = open(uri);
        for (piece, at) in self.bytes.chunks(PIECE).zip((0..).step_by(PIECE)) {
            connection.send_head(READ, at, at, piece.len() as u32).expect("the node takes a read");
            assert_done(&mut connection);
            let read = connection.data(piece.len()).expect("data follows");
            let wrong = read.chunks(BLOCK).zip(piece.chunks(BLOCK)).position(|(a, b)| a != b);
            assert_eq!(wrong, None, "{uri}: the first wrong block of the MiB at {at}");
        }
    }

    /// Compares a file with this image.
    #[track_caller]
    pub fn assert_in(&self, file: &str) {
        assert!(std::fs::read(file).expect("the file is there") == self.bytes, "{file} differs");
    }

    /// Compares this volume on each of its replicas, by letting each lead.
    #[track_caller]
    pub fn assert_volume(&self, cluster: &Cluster) {
        cluster.wait_in_sync(&self.name);
        for node in cluster.replicas(&self.name).iter().map(|replica| replica.node) {
            cluster.move_leader(&self.name, node);
            self.assert_at(&cluster.uri_of(node, &self.name));
        }
    }

    /// Compares this snapshot through each node, under a lease that ends afterwards.
    #[track_caller]
    pub fn assert_snapshot(&self, cluster: &Cluster) {
        let export = attach(cluster, &self.name);
        for node in cluster.nodes() {
            self.assert_at(&cluster.uri_of(node.id, &export));
        }
        ctl(cluster, &format!("snapshot detach {} --host reader", self.name));
    }
}

#[track_caller]
pub fn open(uri: &str) -> Connection {
    Connection::open(uri).unwrap_or_else(|error| panic!("{uri}: {error}"))
}

#[track_caller]
pub fn assert_done(connection: &mut Connection) {
    assert_eq!(connection.answer().expect("an answer").error, 0);
}
