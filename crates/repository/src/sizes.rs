//! Requests, objects and memory for volumes that no test could store. The catalog is made up, and
//! the store forgets what packs hold.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use ballast_block::BLOCK_SIZE;
use ballast_block::geometry::BLOCK_SIZE_U64;
use bytes::Bytes;
use futures_util::stream::{self, LocalBoxStream};
use futures_util::{FutureExt, StreamExt, future};
use uuid::Uuid;

use crate::limits::{DAY_MS, LIST_PAGE, PACK_BLOCKS_MAX};
use crate::{
    Backup, Changes, Claim, Error, Generation, Listed, Pack, Part, Pending, Piece, Problem,
    Repository, Request, Secret, SeriesId, Shape, Source, Store, StoreError, System, Terms, Writer,
    back_up,
};

const SERIES: SeriesId = SeriesId(Uuid::from_u128(7));
const FIRST: Generation = Generation { number: 1, id: 0x0123_4567_89ab_cdef };
const PACK_BLOCKS: u64 = PACK_BLOCKS_MAX as u64;

/// A number that looks random.
fn mixed(seed: u64) -> u64 {
    let step = |bits: u64| (bits ^ (bits >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    step(step(step(seed + 1)))
}

/// A full pack of the first backup. Its lengths vary, so its record compresses as a real one does.
pub(crate) fn made_up_pack(nth: u32) -> Pack {
    let (first, noise) = (u64::from(nth) * PACK_BLOCKS, mixed(nth.into()));
    Pack {
        id: FIRST.object(nth + 1),
        first,
        end: first + PACK_BLOCKS,
        bytes: (16 << 20) + (noise >> 39) as u32,
        head_bytes: 500 + noise as u32 % 20_000,
        held: PACK_BLOCKS_MAX,
        shown: PACK_BLOCKS_MAX - (noise >> 20) as u32 % 4_000,
        added: 1,
        dropped: None,
        is_damaged: false,
        is_archived: false,
    }
}

#[derive(Default)]
struct World {
    objects: RefCell<BTreeMap<String, Bytes>>,
    made_up: Cell<u32>,
    requests: Cell<u64>,
    now_ms: Cell<u64>,
    draws: Cell<u64>,
}

impl World {
    fn answer<T: 'static>(&self, answer: T) -> Pending<T> {
        self.requests.set(self.requests.get() + 1);
        future::ok(answer).boxed_local()
    }
}

impl Store for World {
    /// As a slow store does, it holds the parts until the writer waits for it.
    fn put(&self, name: &str, parts: Vec<Bytes>) -> Pending<()> {
        let kept = if name.contains("/packs/") { Bytes::new() } else { parts.concat().into() };
        let mut objects = self.objects.borrow_mut();
        // Only the newest catalog is read.
        let is_catalog = name.contains("/catalogs/") && !kept.is_empty();
        let older =
            objects.iter_mut().filter(|object| object.0.contains("/catalogs/") && is_catalog);
        older.for_each(|(_, bytes)| *bytes = Bytes::new());
        objects.insert(name.to_owned(), kept);
        self.answer(()).inspect(move |_| drop(parts)).boxed_local()
    }

    fn get(&self, name: &str, _: Range<u64>) -> Pending<Part> {
        self.answer(self.objects.borrow().get(name).cloned().ok_or(Problem::Missing))
    }

    fn list(&self, folder: &str) -> LocalBoxStream<'static, Result<Listed, StoreError>> {
        let objects = self.objects.borrow();
        let real = Vec::from_iter(objects.iter().filter_map(|(name, bytes)| {
            let name = name.strip_prefix(folder)?.trim_start_matches('/').to_owned();
            Some(Listed { name, bytes: bytes.len() as u64, is_archived: false })
        }));
        let count = if folder == SERIES.packs() { self.made_up.get() } else { 0 };
        let pages = (u64::from(count) + real.len() as u64).div_ceil(LIST_PAGE as u64).max(1);
        self.requests.set(self.requests.get() + pages);
        let listed = |pack: Pack| Listed {
            name: pack.id.to_string(),
            bytes: pack.bytes.into(),
            is_archived: false,
        };
        stream::iter((0..count).map(made_up_pack).map(listed).chain(real)).map(Ok).boxed_local()
    }

    fn folders(&self, _: &str) -> Pending<Vec<String>> {
        self.answer(vec![SERIES.to_string()])
    }

    fn delete(&self, names: Vec<String>) -> Pending<()> {
        self.objects.borrow_mut().retain(|name, _| !names.contains(name));
        self.answer(())
    }
}

impl System for World {
    fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        bytes.fill_with(|| (mixed(self.draws.replace(self.draws.get() + 1)) >> 56) as u8);
    }
}

/// Has `data` over and over up to block `written`, and holes from there. It gives 100 MiB a second.
struct Volume {
    world: Rc<World>,
    blocks: u64,
    changed: Range<u64>,
    written: u64,
    data: Bytes,
}

impl Source for Volume {
    async fn changes(&mut self, _: u64) -> Result<Changes, Error> {
        Ok(Changes { runs: [self.changed.clone()].into(), end: self.blocks })
    }

    async fn read(&mut self, blocks: Range<u64>) -> Result<Piece, Error> {
        if blocks.start >= self.written {
            return Ok(Piece::Hole(blocks.end - blocks.start));
        }
        let bytes = self.data.len().min((blocks.end - blocks.start) as usize * BLOCK_SIZE);
        self.world.now_ms.set(self.world.now_ms() + (bytes as u64 * 1_000) / (100 << 20));
        Ok(Piece::Data(self.data.slice(..bytes)))
    }
}

fn now<T>(work: impl Future<Output = Result<T, Error>>) -> T {
    work.now_or_never().expect("nothing waits").unwrap()
}

impl Volume {
    /// Unchanged since a backup with so many packs.
    fn with_packs(packs: u32) -> Self {
        let world = Rc::new(World { now_ms: Cell::new(20_000 * DAY_MS), ..World::default() });
        now(Repository::create(world.clone(), world.clone(), Secret([1; 32].into())));
        let blocks = u64::from(packs) * PACK_BLOCKS;
        let volume = Self { world, blocks, changed: 0..0, written: 0, data: Bytes::new() };
        let mut writer = volume.writer();
        writer.catalog.packs.extend((0..packs).map(made_up_pack));
        writer.catalog.backups.push(Backup {
            number: 1,
            finished_by: FIRST,
            time_ms: volume.world.now_ms(),
            size: blocks * BLOCK_SIZE_U64,
            uploaded: 0,
            unreadable: 0,
            deleted_ms: None,
            origin: None,
            is_doubted: false,
            data: None,
        });
        writer.catalog.last_number = 1;
        volume.world.made_up.set(packs);
        now(writer.finish());
        volume
    }

    fn writer(&self) -> Writer {
        let key = Secret([1; 32].into());
        let repository = now(Repository::open(self.world.clone(), self.world.clone(), key));
        now(now(Claim::put(&repository, SERIES, Terms::default())).open())
    }

    fn back_up(&mut self) -> Writer {
        let mut writer = self.writer();
        // As for a schedule that gives its oldest backup up.
        let oldest = writer.catalog().backups.first().map(|backup| backup.number);
        now(writer.find_missing_packs(oldest));
        let request = Request {
            job: Uuid::from_u128(writer.generation().id.into()),
            name: "db".to_owned(),
            time_ms: self.world.now_ms(),
            size: self.blocks * BLOCK_SIZE_U64,
            since: writer.catalog().backups.last().map(|backup| backup.finished_by),
            shape: Shape::default(),
            origin: None,
        };
        now(back_up(&mut writer, &request, self));
        writer
    }
}

#[test]
fn an_unchanged_full_tebibyte_takes_nineteen_requests_but_for_the_daily_list_of_its_packs() {
    let mut volume = Volume::with_packs(16_384);
    let [listing, plain] = [(); 2].map(|()| {
        let before = volume.world.requests.get();
        now(volume.back_up().finish());
        volume.world.requests.get() - before
    });
    println!("requests: {plain}, and {listing} with a list of the packs");
    // Seven of them put the label and the key again.
    assert!(plain <= 19 && listing == plain + 17, "{plain}, {listing}");
}

mod long {
    use super::*;
    use crate::Reader;
    use crate::limits::READ_BYTES_MAX;

    /// Of a job's 256 MiB, the rest is for the program itself and the blocks that it reads ahead.
    const MIB_MAX: u64 = 224;
    const FRAME_BYTES: usize = 512 << 10;

    #[test]
    fn a_hundred_gibibytes_take_under_two_thousand_objects() {
        let mut volume = Volume::with_packs(0);
        (volume.blocks, volume.written) = (100 << 18, u64::MAX);
        volume.data = vec![1; 2 << 20].into();
        now(volume.back_up().finish());
        let (objects, requests) =
            (volume.world.objects.borrow().len(), volume.world.requests.get());
        println!("{objects} objects, {requests} requests");
        assert!((1_600..2_000).contains(&objects), "{objects}");
    }

    /// The most MiB that the process has held since the last call.
    #[allow(clippy::disallowed_methods, reason = "only the kernel knows that")]
    fn peak_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        std::fs::write("/proc/self/clear_refs", "5").unwrap();
        let kib = status.split("VmHWM:").nth(1).unwrap().split_whitespace().next().unwrap();
        kib.parse::<u64>().unwrap() / 1024
    }

    #[test]
    fn a_million_packs_fit_the_memory_of_a_job() {
        let mut volume = Volume::with_packs(1 << 20);
        // Packs that do not compress, and so much trimmed that all packs are counted anew.
        (volume.changed, volume.written) = (0..volume.blocks / 16, 4 * PACK_BLOCKS);
        volume.data = (0..1 << 18).flat_map(|seed| mixed(seed).to_le_bytes()).collect();
        peak_mib();
        let writer = volume.back_up();
        let copying = peak_mib();
        let reader = Reader::new(&writer.repository, SERIES, writer.catalog(), 2);
        // What it may come to hold: a frame of each of 128 packs, and the ranges that it asks for.
        let frames = Shape::default().depth + READ_BYTES_MAX as usize / FRAME_BYTES;
        drop(std::hint::black_box(vec![vec![1_u8; FRAME_BYTES]; frames]));
        let comparing = peak_mib();
        let catalog = now(writer.finish()).catalog;
        drop((catalog, reader));
        let committing = peak_mib();
        println!("MiB: {copying} to copy, {comparing} to read, {committing} to commit");
        assert!(copying.max(comparing).max(committing) <= MIB_MAX);
    }
}
