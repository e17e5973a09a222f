//! Many snapshots or clones: the last against the first, the head's speed, and the space left.

use std::time::{Duration, Instant};

use ballast_e2e::cluster::MIB;
use ballast_e2e::nbd::{READ, WRITE};

use crate::bench::{Nodes, in_parallel, overtime, share};
use crate::disk::{DEPTH, Disk, Random};
use crate::{Wanted, compare, median, timed};

/// "The first" and "the last" are medians of this many.
const SAMPLE: usize = 21;
/// Blocks written between two snapshots of the chain, and into each clone.
pub const CHANGED: u64 = 32;
/// Single requests in one turn.
const SINGLES: usize = 8;

fn first_and_last(what: &str, times: &[Duration]) {
    let sample = SAMPLE.min(times.len().div_ceil(2));
    let (first, last) = (median(&times[..sample]), median(&times[times.len() - sample..]));
    compare(&format!("creating the last of {what}"), last, (first, "the first"), "3");
}

/// Compares the two volumes' reads and writes. They take turns, so that noise hits both alike.
pub fn heads(what: &str, mut disks: [&mut Disk; 2], (other, turns): (&str, u64)) {
    for (command, name) in [(READ, "read"), (WRITE, "write")] {
        for (depth, requests) in [(1, SINGLES), (DEPTH, 1)] {
            let mut times = [Vec::new(), Vec::new()];
            for turn in 0..turns as usize {
                for which in [turn % 2, 1 - turn % 2] {
                    let disk = &mut disks[which];
                    times[which]
                        .extend((0..requests).map(|_| timed(|| disk.scatter(command, depth))));
                }
            }
            let what = format!("4k random {name}, {depth} at a time, {what}");
            compare(&what, median(&times[0]), (median(&times[1]), other), "1.1");
        }
    }
}

/// Snapshots of one volume, with writes between them. A twin gets the same writes.
pub fn chain(wanted: &Wanted, end: Instant) {
    let nodes = Nodes::start(wanted);
    let mut volume = nodes.create("chain", wanted.image_mib);
    volume.fill(MIB);
    let before = nodes.used();
    let mut twin = nodes.create("twin", wanted.image_mib);
    twin.fill(MIB);
    let made_by = share(end, 55);
    let (mut names, mut times) = (Vec::new(), Vec::new());
    for number in (0..wanted.snapshots).take_while(|_| Instant::now() < made_by) {
        let name = format!("chain-{number}");
        times.push(timed(|| nodes.admin.create_snapshot("chain", &name)));
        names.push(name);
        volume.scatter(WRITE, CHANGED);
        twin.scatter(WRITE, CHANGED);
    }
    let what = format!("{} snapshots of one volume", names.len());
    first_and_last(&what, &times);
    heads(
        &format!("under {} snapshots", names.len()),
        [&mut volume, &mut twin],
        ("plain", wanted.turns),
    );
    // What the twin has overwritten counts as used until its map is merged, which may take long.
    drop(twin);
    let most = nodes.used().saturating_sub(wanted.image_mib * MIB);
    nodes.admin.delete_volume("twin");
    Random::new().shuffle(&mut names);
    in_parallel(&names, overtime(end), |name| nodes.admin.delete_snapshot(name));
    nodes.print_space(&what, (before, most), end);
}

/// Clones of one image, each with some writes of its own.
pub fn clones(wanted: &Wanted, end: Instant) {
    let (nodes, mib) = (Nodes::start(wanted), wanted.image_mib);
    let mut twin = nodes.create("twin", mib);
    twin.fill(MIB);
    let before = nodes.used();
    nodes.create("image", mib).fill(MIB);
    nodes.admin.create_snapshot("image", "golden");
    let (mut names, mut times, made_by) = (Vec::new(), Vec::new(), share(end, 55));
    for number in (0..wanted.clones).take_while(|&it| it == 0 || Instant::now() < made_by) {
        let name = format!("clone-{number}");
        times.push(timed(|| nodes.admin.create_volume(&name, mib, Some("golden"))));
        Disk::open(&nodes.cluster.uri_of(1, &name), mib).scatter(WRITE, CHANGED);
        names.push(name);
    }
    let what = format!("{} clones of one image", names.len());
    first_and_last(&what, &times);
    let mut last = nodes.open(&names[names.len() - 1], mib);
    heads("in the last clone", [&mut last, &mut twin], ("plain", wanted.turns));
    drop(last);
    let most = nodes.used();
    names.extend(["image".to_owned(), "golden".to_owned()]);
    Random::new().shuffle(&mut names);
    in_parallel(&names, overtime(end), |name| match name.as_str() {
        "golden" => nodes.admin.delete_snapshot(name),
        _ => nodes.admin.delete_volume(name),
    });
    nodes.print_space(&what, (before, most), end);
}

/// Nightly snapshots of many small volumes, which the cluster's state has to hold.
pub fn cluster(wanted: &Wanted, end: Instant) {
    let nodes = Nodes::start(wanted);
    let (admin, count) = (&nodes.admin, wanted.total.div_ceil(wanted.nights));
    let mut volumes: Vec<String> = (0..count).map(|number| format!("v-{number}")).collect();
    let made = in_parallel(&volumes, share(end, 30), |name| admin.create_volume(name, 1, None));
    volumes.truncate(made);
    let night = |night| volumes.iter().map(move |it| (it.clone(), format!("{it}-{night}")));
    let all: Vec<_> = (0..wanted.nights).flat_map(night).take(wanted.total as usize).collect();
    let create = |(volume, name): &(String, String)| admin.create_snapshot(volume, name);
    // Timed calls run alone, and each finds the cluster at rest.
    let alone = |some: &[(String, String)]| -> Vec<Duration> {
        std::thread::sleep(Duration::from_secs(3));
        some.iter().map(|it| timed(|| create(it))).collect()
    };
    let sample = SAMPLE.min(all.len() / 2);
    let (first, rest) = all.split_at(sample);
    let (middle, last) = rest.split_at(rest.len() - sample);
    let mut times = alone(first);
    let made = in_parallel(middle, share(end, 85), create) + 2 * sample;
    times.extend(alone(last));
    first_and_last(&format!("{made} snapshots of {} volumes", volumes.len()), &times);
}
