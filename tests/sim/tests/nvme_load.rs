//! NVMe hosts whose commands wait for longer than Linux does: for space, or for slow disks.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::LeaseMode;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::host::nbd::{Command, NbdError};
use ballast_sim::scene::{Asked, Scene, play};

use crate::nvme_device::{Device, PATIENCE};
use crate::pools::small_pools;

const MIB: u64 = 1 << 20;

fn large_write(mib: u64) -> Command {
    Command::Write { offset: mib * MIB, data: vec![1; MIB as usize] }
}

/// A connected host for each volume.
async fn devices(scene: &Scene, volumes: usize) -> Vec<Device> {
    let mut devices = Vec::new();
    for volume in 0..volumes {
        scene.select(volume);
        devices.push(Device::connected(scene, LeaseMode::SingleNodeWriter).await);
    }
    devices
}

fn losses(devices: &[Device]) -> u64 {
    devices.iter().map(|device| device.paths.losses()).sum()
}

/// Writes until one write is held. Returns how many MiB are written, and that write.
async fn fill(device: &Device) -> (u64, Asked<Result<Vec<u8>, NbdError>>) {
    for mib in 0.. {
        let asked = device.begin(large_write(mib));
        match asked.within(40_000).await {
            Some(answer) => assert_eq!(answer, Ok(Vec::new())),
            None => return (mib, asked),
        }
    }
    unreachable!("the pool is smaller than the volume")
}

/// Has the host write `range` MiB, `depth` at a time. Each answer adds one to `done`.
fn keep_writing(device: &Device, range: std::ops::Range<u64>, depth: u64, done: &Rc<Cell<u64>>) {
    for first in range.start..range.start + depth {
        let (paths, done) = (device.paths.clone(), done.clone());
        device.host.does(move |_| async move {
            for mib in (first..range.end).step_by(depth as usize) {
                assert_eq!(paths.run(large_write(mib), PATIENCE).await, Ok(Vec::new()));
                done.set(done.get() + 1);
            }
        });
    }
}

#[test]
fn a_write_waits_for_a_full_pool_through_many_associations() {
    let sizes = Sizes { no_space_patience: Duration::from_secs(2), ..small_pools() };
    play(0, sizes, None, |scene| async move {
        let device = Device::connected(&scene, LeaseMode::SingleNodeWriter).await;
        let (mib, held) = fill(&device).await;
        let trim = Command::Trim { offset: 0, length: (mib * MIB) as u32 };
        assert_eq!(device.run(trim, 10_000).await, Some(Ok(Vec::new())));
        assert_eq!(held.within(40_000).await, Some(Ok(Vec::new())));
    });
}

/// A repeated write loses its place in the queue for space, but so do those of its rivals.
#[test]
fn a_write_that_is_repeated_gets_its_share_of_scarce_space() {
    let sizes = Sizes { volumes: 3, no_space_patience: Duration::from_mins(10), ..small_pools() };
    play(0, sizes, None, |scene| async move {
        let [filler, greedy, modest] = &devices(&scene, 3).await[..] else { unreachable!() };
        let (filled, _) = fill(filler).await;
        let rivals = Rc::default();
        keep_writing(greedy, 0..128, 8, &rivals);
        scene.world.sleep_ms(10_000).await;
        let write = modest.begin(large_write(0));
        assert_eq!(write.within(70_000).await, None, "the pool is full");
        assert!(modest.paths.losses() >= 2, "the write was repeated");
        let (before, mut freed) = (rivals.get(), 0);
        while !write.is_answered() {
            assert!(freed < filled, "it starves beside {} writes", rivals.get() - before);
            let trim = Command::Trim { offset: freed * MIB, length: MIB as u32 };
            assert_eq!(filler.run(trim, 40_000).await, Some(Ok(Vec::new())));
            freed += 1;
            scene.world.sleep_ms(7_000).await;
        }
        assert!(rivals.get() - before <= 16, "two turns of the rival at most");
    });
}

/// Four hosts write 32 MiB each to disks that need a minute and a half for it. Returns how many
/// times as long it took, and how many associations ended.
async fn overload(scene: &Scene, depth: u64) -> (f64, u64) {
    const EACH_MIB: u64 = 32;
    const BYTES_PER_MS: u64 = 1_500;
    let devices = devices(scene, 4).await;
    for node in scene.nodes() {
        let slow = DiskFaults { write_bytes_per_ms: BYTES_PER_MS, ..DiskFaults::default() };
        scene.world.disk(node).set_faults(slow);
    }
    let (begun, before, done) = (scene.world.now_ms(), losses(&devices), Rc::default());
    devices.iter().for_each(|device| keep_writing(device, 0..EACH_MIB, depth, &done));
    let all = EACH_MIB * devices.len() as u64;
    let least_ms = all * MIB / BYTES_PER_MS;
    scene.until_within(20 * least_ms, "all is written", || done.get() == all).await;
    let figures =
        ((scene.world.now_ms() - begun) as f64 / least_ms as f64, losses(&devices) - before);
    println!("depth {depth}: {figures:?}");
    figures
}

/// `BALLAST_SIM_VOLUMES` sets their number.
#[test]
fn disks_that_stall_for_five_seconds_end_no_path_of_many_volumes() {
    let volumes = std::env::var("BALLAST_SIM_VOLUMES").map_or(24, |it| it.parse().unwrap());
    play(0, Sizes { volumes, ..Sizes::default() }, None, |scene| async move {
        let devices = devices(&scene, volumes).await;
        let (before, nodes) = (losses(&devices), scene.nodes());
        for stalled in [&nodes[..1], &nodes[..]] {
            let until = scene.world.now_ms() + 5_000;
            stalled.iter().for_each(|&node| scene.world.disk(node).stall_until(until));
            let write = || Command::Write { offset: 0, data: vec![1; 4096] };
            let writes: Vec<_> = devices.iter().map(|device| device.begin(write())).collect();
            let are_done = || writes.iter().all(Asked::is_answered);
            scene.until_within(15_000, "all writes are answered", are_done).await;
            for write in writes {
                assert_eq!(write.within(1).await, Some(Ok(Vec::new())));
            }
            scene.world.sleep_ms(6_000).await;
            assert_eq!(losses(&devices), before, "with {stalled:?} stalled");
        }
    });
}

mod long {
    use super::*;

    fn sizes() -> Sizes {
        Sizes { volumes: 4, volume_blocks: 8 << 10, ..Sizes::default() }
    }

    #[test]
    fn queues_that_outlast_the_hosts_timeout_are_repeated_and_still_get_done() {
        play(0, sizes(), None, |scene| async move {
            let (slowdown, losses) = overload(&scene, 32).await;
            assert!(losses > 0 && slowdown < 3.0, "{slowdown} times as long, {losses} losses");
        });
    }

    /// With some seeds a leader moves away from its host's node, which then sends writes again.
    #[test]
    fn queues_shorter_than_the_hosts_timeout_are_not_repeated() {
        for seed in 0..3 {
            play(seed, sizes(), None, |scene| async move {
                let (slowdown, losses) = overload(&scene, 4).await;
                assert!(losses == 0 && slowdown < 1.2, "{slowdown} times as long, {losses} losses");
            });
        }
    }
}
