//! Measures the decoding of a checkpoint, by today's decoders and by rkyv:
//! `cargo test --release -p ballast-raft-store --lib measure -- --nocapture`.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "measures real time")]

use std::hint::black_box;
use std::time::Instant;

use prost::Message;
use rkyv::rancor::Error;
use rkyv::{Archive, Archived, Serialize};

use super::table::{SegmentState, SegmentTable};
use crate::format::record::StreamId;
use crate::format::{PoolGeometry, SegmentNumber};
use crate::replica::saved::{PoolV1, ReplicaV1};
use crate::types::log_id;

#[derive(Archive, Serialize)]
struct Replica {
    numbers: [u64; 16],
    state: Vec<u8>,
    entries: Vec<u8>,
    map: Vec<u8>,
}

#[derive(Archive, Serialize)]
struct Segment {
    number: u32,
    generation: u64,
    sequence: u64,
    live_blocks: u32,
    live: Vec<u64>,
}

const FULL: SegmentState = SegmentState::Full(StreamId::Hot);

fn in_turn(rows: &[(&str, &dyn Fn())]) {
    let mut times = vec![Vec::new(); rows.len()];
    for _ in 0..21 {
        for ((_, row), times) in rows.iter().zip(&mut times) {
            let start = Instant::now();
            row();
            times.push(start.elapsed());
        }
    }
    for ((name, _), times) in rows.iter().zip(&mut times) {
        times.sort();
        println!("{name}: {:?} ({:?} to {:?})", times[10], times[0], times[20]);
    }
}

#[test]
fn a_thousand_replicas() {
    let one = || Replica {
        numbers: [7; 16],
        state: vec![1; 100],
        entries: vec![2; 4096],
        map: vec![3; 512],
    };
    let id = Some(log_id(7, 1 << 30).into());
    let Replica { state, entries, map, .. } = one();
    let saved = ReplicaV1 {
        op: 1 << 30,
        sequence: 1 << 30,
        purged: id,
        committed: id,
        applied: id,
        state: state.into(),
        entries: entries.into(),
        map: map.into(),
        ..Default::default()
    };
    let ours = bytes::Bytes::from(
        PoolV1 { replicas: vec![saved; 1000], dropped: Vec::new() }.encode_to_vec(),
    );
    let theirs = rkyv::to_bytes::<Error>(&(0..1000).map(|_| one()).collect::<Vec<_>>()).unwrap();
    println!("replicas: {} and {} bytes", ours.len(), theirs.len());
    in_turn(&[
        ("protobuf", &|| assert_eq!(PoolV1::decode(ours.clone()).unwrap().replicas.len(), 1000)),
        ("rkyv", &|| {
            assert_eq!(rkyv::access::<Archived<Vec<Replica>>, Error>(&theirs).unwrap().len(), 1000)
        }),
    ]);
}

#[test]
fn the_full_table_of_4_tib() {
    let geometry = PoolGeometry::for_size(4 << 40).unwrap();
    let (words, live_blocks) = (geometry.segment_blocks as usize / 64, geometry.segment_blocks);
    let segment = |number| Segment {
        number,
        generation: 1,
        sequence: 1,
        live_blocks,
        live: vec![u64::MAX; words],
    };
    let theirs =
        rkyv::to_bytes::<Error>(&(0..geometry.segments).map(segment).collect::<Vec<_>>()).unwrap();
    let access = || rkyv::access::<Archived<Vec<Segment>>, Error>(&theirs).unwrap();
    let by_rkyv = || {
        let table = SegmentTable::new(geometry, 1);
        for it in access().iter() {
            let number = SegmentNumber(it.number.into());
            let live: Vec<u64> = it.live.iter().map(|word| word.to_native()).collect();
            assert_eq!(live.iter().map(|word| word.count_ones()).sum::<u32>(), it.live_blocks);
            table.claim(number, FULL, it.generation.into(), it.sequence.into());
            table.set_image(number, live, it.live_blocks.into());
        }
        table
    };
    let mut ours = Vec::new();
    by_rkyv().begin_checkpoint().encode(&mut ours);
    println!("table: {} and {} bytes", ours.len(), theirs.len());
    in_turn(&[
        ("ours, into a table", &|| SegmentTable::new(geometry, 1).load(&ours).unwrap()),
        ("rkyv, into a table", &|| drop(by_rkyv())),
        ("rkyv, only validated", &|| _ = black_box(access())),
        ("checksum", &|| _ = black_box(crc32fast::hash(&ours))),
    ]);
}
