//! Volumes share disks and links of fixed bandwidth: a light one waits only for a short queue, and
//! greedy ones get equal parts.

use ballast_block::{BlockRange, NodeId};
use ballast_cluster::pools::Condition;
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::Sizes;
use ballast_sim::env::disk::DiskFaults;
use ballast_sim::env::network::Link;
use ballast_sim::machine::Crash;
use ballast_sim::oracle::{Outcome, Value};
use ballast_sim::scene::{Asked, Scene, ScriptHost, fails, play};

use crate::disks::condition;
use crate::tier::seeds;

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

const BYTES_PER_MS: u64 = 20_000;

/// A greedy request, in sectors: 256 KiB, or 13 ms of a disk.
const LARGE: u32 = 512;

/// The sectors of a volume that its load goes round in: 24 MiB.
const SPAN: u64 = 48 << 10;

/// The depth of 2 MiB takes 105 ms, and the frame that fills it up to 52. Then come two flushes of
/// up to 10 ms, and the links. The 8 MiB of a greedy volume take 420 ms.
const LIGHT_MS_MAX: u64 = 185;

fn sizes(volumes: usize) -> Sizes {
    Sizes { volumes, volume_blocks: SPAN / 8 + 1, ..Sizes::default() }
}

fn holds(volumes: usize, script: impl AsyncFn(Scene)) {
    seeds(3).for_each(|seed| play(seed, sizes(volumes), None, |scene| script(scene)));
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Write,
    UnalignedWrite,
    Read,
}

enum Open {
    Write(Asked<Outcome>),
    Read(Asked<Option<Vec<Value>>>),
}

/// A host that always has so many requests in flight.
struct Load {
    host: ScriptHost,
    kind: Kind,
    sectors: u32,
    depth: usize,
    next: u64,
    open: Vec<(u64, Open)>,
    /// Requests that were answered in the last run, and the longest wait in it.
    done: u64,
    longest_ms: u64,
}

impl Load {
    async fn new(scene: &Scene, volume: usize, at: NodeId, sectors: u32, depth: usize) -> Self {
        scene.use_sectors();
        scene.select(volume);
        let host = scene.host();
        host.attach(at).await;
        scene.until("the leader follows the writer", || scene.leader() == Some(at)).await;
        let (kind, open) = (Kind::Write, Vec::new());
        Self { host, kind, sectors, depth, next: 0, open, done: 0, longest_ms: 0 }
    }

    async fn light(scene: &Scene, volume: usize) -> Self {
        Self::new(scene, volume, N1, 8, 1).await
    }

    /// On a volume that is full of data which its leader does not have in memory.
    async fn on_disk(scene: &Scene, volume: usize, kind: Kind, depth: usize) -> Self {
        let filler = Self::new(scene, volume, N2, LARGE, 0).await.host;
        for start in (0..SPAN).step_by(2048) {
            filler.must_write(BlockRange::new(start, 2048)).await;
        }
        scene.machine(filler.id()).crash(Crash::Kill);
        let load = Self { kind, ..Self::new(scene, volume, N1, LARGE, depth).await };
        // The new leader has found where its followers stand.
        load.host.must_write(BlockRange::new(SPAN, 8)).await;
        scene.level().await;
        load
    }

    async fn step(&mut self, now_ms: u64) {
        let is_answered = |(_, open): &mut (u64, Open)| match open {
            Open::Write(asked) => asked.is_answered(),
            Open::Read(asked) => asked.is_answered(),
        };
        let oldest = self.open.first().map_or(now_ms, |(began, _)| *began);
        self.longest_ms = self.longest_ms.max(now_ms - oldest);
        for (_, open) in Vec::from_iter(self.open.extract_if(.., is_answered)) {
            match open {
                Open::Write(asked) => assert_eq!(asked.within(0).await, Some(Outcome::Done)),
                Open::Read(asked) => assert!(asked.within(0).await.flatten().is_some()),
            }
            self.done += 1;
        }
        while self.open.len() < self.depth {
            let open = match self.kind {
                Kind::Write => {
                    Open::Write(self.host.write(BlockRange::new(self.next, self.sectors)))
                }
                Kind::UnalignedWrite => {
                    Open::Write(self.host.write(BlockRange::new(self.next + 1, self.sectors - 2)))
                }
                Kind::Read => Open::Read(self.host.read(BlockRange::new(self.next, self.sectors))),
            };
            self.open.push((now_ms, open));
            self.next = (self.next + u64::from(self.sectors)) % SPAN;
        }
    }

    #[track_caller]
    fn check_light(&self) {
        assert!(self.longest_ms <= LIGHT_MS_MAX, "a light write waits {} ms", self.longest_ms);
    }

    /// Checks that it has had `percent` of a disk over the last run of `ms`.
    #[track_caller]
    fn check_gets(&self, percent: u64, ms: u64) {
        check_together(std::slice::from_ref(self), percent, ms);
    }
}

#[track_caller]
fn check_together(loads: &[Load], percent: u64, ms: u64) {
    let sectors: u64 = loads.iter().map(|load| load.done * u64::from(load.sectors)).sum();
    let had = sectors * 512 * 100 / (BYTES_PER_MS * ms);
    assert!(had >= percent, "a volume is starved: it gets {had}% of a disk");
}

async fn run(scene: &Scene, loads: &mut [Load], ms: u64) {
    loads.iter_mut().for_each(|load| (load.done, load.longest_ms) = (0, 0));
    for _ in 0..ms {
        for load in loads.iter_mut() {
            load.step(scene.world.now_ms()).await;
        }
        scene.world.sleep_ms(1).await;
    }
}

/// Lets the queues settle, and then measures for `ms`.
async fn measure(scene: &Scene, loads: &mut [Load], ms: u64) {
    run(scene, loads, 1_000).await;
    run(scene, loads, ms).await;
    for Load { done, longest_ms, .. } in loads {
        println!("{done} requests in {ms} ms, the longest of {longest_ms} ms");
    }
}

async fn end(scene: Scene, loads: &mut [Load]) {
    scene.heal();
    loads.iter_mut().for_each(|load| load.depth = 0);
    let end = scene.world.now_ms() + 60_000;
    while loads.iter().any(|load| !load.open.is_empty()) {
        assert!(scene.world.now_ms() < end, "requests are never answered");
        run(&scene, loads, 1).await;
    }
    scene.level().await;
    scene.check();
}

fn limit_disks(scene: &Scene, nodes: &[NodeId], bytes_per_ms: u64) {
    let (write_bytes_per_ms, read_bytes_per_ms) = (bytes_per_ms, bytes_per_ms);
    let faults = DiskFaults {
        write_bytes_per_ms,
        read_bytes_per_ms,
        latency_max_ms: 10,
        ..DiskFaults::default()
    };
    nodes.iter().for_each(|&node| scene.world.disk(node).set_faults(faults.clone()));
}

#[track_caller]
fn check_equal(loads: &[Load]) {
    let done = Vec::from_iter(loads.iter().map(|load| load.done));
    let mean = done.iter().sum::<u64>() / done.len() as u64;
    assert!(done.iter().all(|it| it.abs_diff(mean) * 10 <= mean), "shares differ: {done:?}");
}

async fn beside_a_writer(scene: Scene, led_by: NodeId, slow: &[NodeId]) {
    let mut loads = [Load::light(&scene, 0).await, Load::new(&scene, 1, led_by, LARGE, 32).await];
    limit_disks(&scene, slow, BYTES_PER_MS);
    measure(&scene, &mut loads, 1_500).await;
    loads[0].check_light();
    loads[1].check_gets(75, 1_500);
    end(scene, &mut loads).await;
}

#[test]
fn a_light_write_waits_only_for_the_depth() {
    holds(2, async |scene| beside_a_writer(scene, N1, &[N1, N2, N3]).await);
}

#[test]
fn also_where_the_greedy_volume_is_led_on_a_faster_disk() {
    holds(2, async |scene| beside_a_writer(scene, N2, &[N1, N3]).await);
}

#[test]
fn followers_without_turns_are_found() {
    let script = async |scene| beside_a_writer(scene, N2, &[N1, N3]).await;
    fails(sizes(2), PlantedBug::NoTurnOnFollowers, "a light write waits", script);
}

#[test]
fn a_light_write_waits_for_no_deep_queue_of_reads() {
    holds(2, async |scene: Scene| {
        let mut loads =
            [Load::light(&scene, 0).await, Load::on_disk(&scene, 1, Kind::Read, 32).await];
        limit_disks(&scene, &[N1], BYTES_PER_MS);
        // Without the third node, a commit needs the leader's disk.
        scene.hang_disk(N3);
        measure(&scene, &mut loads, 1_500).await;
        loads[0].check_light();
        loads[1].check_gets(85, 1_500);
    });
}

async fn on_slow_links(scene: Scene) {
    let (mut loads, volumes) = (vec![Load::light(&scene, 0).await], scene.ballast.volumes().len());
    for volume in 1..volumes {
        loads.push(Load::new(&scene, volume, N1, LARGE, 32).await);
    }
    for to in [N2, N3] {
        let slow = Link { bytes_per_ms: BYTES_PER_MS, ..Link::default() };
        scene.world.net().set_link(&scene.world, N1, to, slow);
    }
    measure(&scene, &mut loads, 1_500).await;
    loads[0].check_light();
    check_together(&loads[1..], 85, 1_500);
    end(scene, &mut loads).await;
}

#[test]
fn a_light_write_overtakes_the_backlog_of_a_link() {
    holds(2, on_slow_links);
}

/// The greedy volumes are led by the three nodes in turn.
async fn many_greedy(scene: Scene, ms: u64) {
    let mut loads = vec![Load::light(&scene, 0).await];
    let volumes = scene.ballast.volumes().len();
    for (volume, at) in (1..volumes).zip([N1, N2, N3].into_iter().cycle()) {
        loads.push(Load::new(&scene, volume, at, LARGE, 8 + 4 * (volume % 3)).await);
    }
    limit_disks(&scene, &[N1, N2, N3], BYTES_PER_MS);
    measure(&scene, &mut loads, ms).await;
    loads[1..].iter().for_each(|load| load.check_gets(65 / (volumes as u64 - 1), ms));
    check_equal(&loads[1..]);
    loads[0].check_light();
    end(scene, &mut loads).await;
}

#[test]
fn greedy_volumes_get_equal_parts_whatever_their_depth_and_leader() {
    holds(4, async |scene| many_greedy(scene, 4_000).await);
}

async fn beside_writes_that_cannot_commit(scene: Scene) {
    let mut loads =
        [Load::on_disk(&scene, 0, Kind::Read, 16).await, Load::new(&scene, 1, N1, LARGE, 16).await];
    limit_disks(&scene, &[N1], BYTES_PER_MS);
    [N2, N3].into_iter().for_each(|node| scene.hang_disk(node));
    measure(&scene, &mut loads, 500).await;
    loads[0].check_gets(85, 500);
}

#[test]
fn writes_that_wait_for_other_pools_hold_up_no_reader() {
    holds(2, beside_writes_that_cannot_commit);
}

#[test]
fn a_turn_that_is_held_until_the_commit_is_found() {
    let script = beside_writes_that_cannot_commit;
    fails(sizes(2), PlantedBug::TurnUntilCommit, "a volume is starved", script);
}

async fn a_newcomer(scene: Scene) {
    let mut loads = Vec::new();
    for volume in 0..3 {
        loads.push(Load::new(&scene, volume, N1, LARGE, 16).await);
    }
    limit_disks(&scene, &[N1, N2, N3], BYTES_PER_MS);
    run(&scene, &mut loads[..2], 3_000).await;
    run(&scene, &mut loads, 1_500).await;
    loads.iter().for_each(|load| load.check_gets(20, 1_500));
    end(scene, &mut loads).await;
}

#[test]
fn a_volume_that_was_idle_gets_no_more_than_the_others() {
    holds(3, a_newcomer);
}

#[test]
fn credit_that_is_saved_while_idle_is_found() {
    fails(sizes(3), PlantedBug::CreditWhileIdle, "a volume is starved", a_newcomer);
}

async fn beside_slow_edge_reads(scene: Scene) {
    let unaligned = Load::on_disk(&scene, 0, Kind::UnalignedWrite, 16).await;
    let mut loads = [unaligned, Load::new(&scene, 1, N1, LARGE, 16).await];
    limit_disks(&scene, &[N1, N2], BYTES_PER_MS);
    scene.hang_disk(N3);
    let disk = scene.world.disk(N1);
    disk.set_faults(DiskFaults { read_delay_ms: 400, ..disk.faults() });
    measure(&scene, &mut loads, 2_000).await;
    loads[0].check_gets(5, 2_000);
    loads[1].check_gets(50, 2_000);
}

#[test]
fn the_edge_reads_of_unaligned_writes_hold_up_no_neighbour() {
    holds(2, beside_slow_edge_reads);
}

#[test]
fn a_turn_that_is_held_over_an_edge_read_is_found() {
    fails(sizes(2), PlantedBug::TurnOverEdgeRead, "a volume is starved", beside_slow_edge_reads);
}

async fn waiting_writes_are_fenced(scene: Scene) {
    let mut loads =
        [Load::new(&scene, 0, N1, LARGE, 16).await, Load::new(&scene, 1, N1, LARGE, 64).await];
    limit_disks(&scene, &[N1, N2, N3], BYTES_PER_MS);
    run(&scene, &mut loads, 500).await;
    scene.machine(loads[1].host.id()).crash(Crash::Kill);
    let _successor = Load::new(&scene, 1, N1, LARGE, 0).await;
    measure(&scene, &mut loads[..1], 1_000).await;
    loads[0].check_gets(75, 1_000);
}

#[test]
fn the_turns_of_writes_that_are_never_appended_end() {
    holds(2, waiting_writes_are_fenced);
}

#[test]
fn a_turn_that_is_lost_with_its_future_is_found() {
    let script = waiting_writes_are_fenced;
    fails(sizes(2), PlantedBug::TurnLostWithFuture, "a volume is starved", script);
}

/// Followers answer no heartbeat while they flush, so turns come while the leader has no lease.
#[test]
fn queued_writes_keep_their_order_when_the_leaders_lease_runs_out() {
    holds(2, async |scene: Scene| {
        let neighbour = Load::light(&scene, 0).await.host;
        let host = Load::new(&scene, 1, N1, LARGE, 0).await.host;
        neighbour.must_write(BlockRange::new(0, 8)).await;
        limit_disks(&scene, &[N1], BYTES_PER_MS / 2);
        let until = scene.world.now_ms() + 1_200;
        [N2, N3].into_iter().for_each(|node| scene.world.disk(node).stall_until(until));
        let starts = (0..SPAN).step_by(LARGE as usize);
        let writes = Vec::from_iter(starts.map(|it| host.write(BlockRange::new(it, LARGE))));
        let are_done = || {
            let answered = Vec::from_iter(writes.iter().map(Asked::is_answered));
            let oldest = answered.iter().take_while(|it| **it).count();
            assert!(!answered[oldest..].contains(&true), "write {oldest} is overtaken");
            oldest == writes.len()
        };
        scene.until_within(15_000, "all writes are answered", are_done).await;
        for write in writes {
            assert_eq!(write.within(0).await, Some(Outcome::Done));
        }
        scene.level().await;
        scene.check();
    });
}

async fn one_crowded_follower(scene: Scene) {
    let mut loads =
        [Load::new(&scene, 0, N1, LARGE, 16).await, Load::new(&scene, 1, N2, LARGE, 16).await];
    limit_disks(&scene, &[N1, N2], 4 * BYTES_PER_MS);
    limit_disks(&scene, &[N3], BYTES_PER_MS);
    measure(&scene, &mut loads, 1_500).await;
    let behind = scene.last_index(N2) - scene.last_index(N3);
    assert!(behind <= 48, "a follower is outrun by {behind} entries");
    // A volume's lead changes by up to 8 MiB, so its share shows only over several times that.
    measure(&scene, &mut loads, 4_500).await;
    loads.iter().for_each(|load| load.check_gets(35, 4_500));
    // One that has fallen silent holds up nobody for long.
    scene.hang_disk(N3);
    measure(&scene, &mut loads, 500).await;
    loads.iter().for_each(|load| load.check_gets(80, 500));
}

#[test]
fn a_busy_volume_waits_for_a_follower_on_a_crowded_pool() {
    holds(2, one_crowded_follower);
}

#[test]
fn a_follower_stays_in_sync_although_its_share_is_small() {
    holds(2, async |scene: Scene| {
        let mut loads =
            [Load::new(&scene, 0, N1, LARGE, 16).await, Load::new(&scene, 1, N2, LARGE, 16).await];
        limit_disks(&scene, &[N1, N2], BYTES_PER_MS);
        // The 8 MiB that a stream may have unanswered take 1.7 s of its share.
        limit_disks(&scene, &[N3], BYTES_PER_MS / 2);
        run(&scene, &mut loads, 5_000).await;
        for _ in 0..20 {
            run(&scene, &mut loads, 100).await;
            assert!(scene.member(N2).group().caught_up().contains(&scene.replica(N3)));
        }
    });
}

#[test]
fn a_follower_that_is_outrun_is_found() {
    fails(sizes(2), PlantedBug::FollowerOutrun, "a follower is outrun", one_crowded_follower);
}

mod long {
    use super::*;

    #[test]
    fn ten_greedy_volumes_get_equal_parts() {
        holds(11, async |scene| many_greedy(scene, 12_000).await);
    }

    #[test]
    fn a_light_write_overtakes_many_backlogs_of_a_link() {
        holds(7, on_slow_links);
    }

    /// A light volume and a greedy one, on slow disks that are nine tenths full, of writes of
    /// `sectors`.
    async fn on_full_pools(scene: &Scene, depth: usize, sectors: u32) -> [Load; 2] {
        let loads = [Load::light(scene, 0).await, Load::new(scene, 1, N1, LARGE, depth).await];
        let space = || scene.node(N1).pool().space();
        let has_room = |_: &u64| space().live * 10 < space().capacity * 9;
        for start in (0..).step_by(sectors as usize).take_while(has_room) {
            loads[1].host.must_write(BlockRange::new(start, sectors)).await;
        }
        limit_disks(scene, &[N1, N2, N3], BYTES_PER_MS);
        loads
    }

    fn with_pools_of(mib: u64) -> Sizes {
        Sizes { pool_bytes: mib << 20, volume_blocks: mib << 8, ..sizes(2) }
    }

    #[test]
    fn on_a_full_pool_a_light_write_also_waits_for_two_transfers_of_the_cleaner() {
        /// 1 MiB before the batch that is being written, and 1 MiB before the write's own batch.
        const CLEANER_MS: u64 = 105;
        let script = async |scene: Scene| {
            let mut loads = on_full_pools(&scene, 128, LARGE).await;
            run(&scene, &mut loads, 8_000).await;
            let cleaned = || scene.node(N1).pool().stats().cleaner_segments;
            let before = cleaned();
            measure(&scene, &mut loads, 4_000).await;
            assert!(cleaned() > before, "the cleaner is at work");
            let waits = loads[0].longest_ms;
            assert!(waits <= LIGHT_MS_MAX + CLEANER_MS, "a light write waits {waits} ms");
            loads[1].check_gets(25, 4_000);
            end(scene, &mut loads).await;
        };
        seeds(8).for_each(|seed| play(seed, with_pools_of(544), None, script));
    }

    /// These pools are so small that they run out of free segments, and then all writes wait for a
    /// pass of the keeper. So only the mean is bounded.
    #[test]
    fn a_light_write_does_not_queue_for_space_behind_a_greedy_volume() {
        let script = async |scene: Scene| {
            // Such writes leave half of each segment empty, which gives the cleaner much to move.
            let mut loads = on_full_pools(&scene, 64, 2048).await;
            measure(&scene, &mut loads, 8_000).await;
            let [light, greedy] =
                loads.each_ref().map(|it| 8_000 * it.depth as u64 / it.done.max(1));
            assert!(greedy > 2_000, "there is no queue for space: {greedy} ms");
            assert!(light <= LIGHT_MS_MAX, "a light write waits {light} ms on average");
            end(scene, &mut loads).await;
        };
        seeds(3).for_each(|seed| play(seed, with_pools_of(160), None, script));
    }

    #[test]
    fn no_volume_waits_for_a_crowded_pool_once_it_is_marked_slow() {
        let script = async |scene: Scene| {
            let mut loads = [
                Load::new(&scene, 0, N1, LARGE, 16).await,
                Load::new(&scene, 1, N2, LARGE, 16).await,
            ];
            limit_disks(&scene, &[N1, N2], BYTES_PER_MS);
            limit_disks(&scene, &[N3], BYTES_PER_MS / 10);
            let end = scene.world.now_ms() + 60_000;
            while condition(&scene, N3) != Condition::Slow {
                assert!(scene.world.now_ms() < end, "the pool is not marked");
                run(&scene, &mut loads, 100).await;
            }
            measure(&scene, &mut loads, 3_000).await;
            check_together(&loads, 65, 3_000);
        };
        seeds(3).for_each(|seed| play(seed, sizes(2).with_snapshots(true), None, script));
    }
}
