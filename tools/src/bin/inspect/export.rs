//! `ballast-inspect export`: writes one pool's replica of a volume to an image.
//!
//! Selects the replica and copies its data; `report` lists what is missing. Never writes to the
//! pool.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use ballast_block::geometry::{BLOCK_SIZE, BLOCK_SIZE_U64};
use ballast_block::{BlockRange, SnapshotId};
use ballast_env::Env;
use ballast_env::linux::LinuxShard;
use ballast_raft_store::pool::OpenPoolError;
use ballast_raft_store::replica::{ReadContent, Salvaged};
use ballast_raft_store::salvage::SalvagedPool;
use ballast_raft_store::stream::OpenStoreError;
use ballast_secure::at_rest::{KeyFile, KeyText, Keyring, read_key_folder};
use ballast_tools::image::Image;
use ballast_volume::ciphers::Ciphers;
use ballast_volume::offline::{OfflineVolume, ciphers_of};
use clap::Args;
use futures_util::{StreamExt, stream};

use crate::copies::{Copy, copies_of, list};
use crate::report::Report;

/// Exit code: the file was written but is incomplete.
const INCOMPLETE: u8 = 3;

/// Blocks that are read at once: a range of the extent map.
const STEP: u32 = 256;
/// Steps that are read at the same time.
const DEPTH: usize = 8;

const BY_VAULT: &str = "Vault has encrypted it, so decrypt it first (docs/guide/security.md)";

/// Reads a volume out of one pool, without a cluster: its last copy, maybe. Writes nothing to the
/// pool.
///
/// Ends with 0 if all of it is there, 3 if something is missing or damaged (it says which bytes;
/// they are zeroes in the file), 1 if there is no file.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  ballast-inspect export /var/lib/ballast/pool            \
                        (lists the volumes)\n  \
                        ballast-inspect export /var/lib/ballast/pool db db.raw\n  \
                        ballast-inspect export /var/lib/ballast/pool db monday.raw --snapshot monday\n  \
                        ballast-inspect export /dev/nvme1n1 db - | nbdcopy - nbd://node-1/new-db")]
pub struct Export {
    /// The pool: a file, partition or disk of a node that does not run
    pool: PathBuf,
    /// The volume: its name or id, or the number of the replica; without it, the pool's are listed
    #[arg(requires = "file")]
    volume: Option<String>,
    /// The image to write, sparse and as long as the volume; - for standard output
    file: Option<PathBuf>,
    /// Write this snapshot of the volume, by its name or id in the list
    #[arg(long, requires = "volume")]
    snapshot: Option<String>,
    /// The folder of the wrapping keys, for an encrypted volume; the image is plain
    #[arg(long, value_name = "DIR", requires = "volume")]
    keys: Option<PathBuf>,
    /// Replace the file if it exists
    #[arg(long)]
    force: bool,
    /// table or json
    #[arg(short, long, default_value = "table", value_parser = ["table", "json"])]
    output: String,
}

pub fn run(asked: Export) -> ExitCode {
    let pool = asked.pool.display().to_string();
    let done = LinuxShard::run(async move |env| export(&env, &asked).await);
    match done.map_err(|error| error.to_string()).flatten() {
        Ok(code) => code,
        Err(problem) => {
            let named = problem.starts_with(&pool);
            eprintln!("{}{problem}", if named { String::new() } else { pool + ": " });
            ExitCode::FAILURE
        }
    }
}

async fn export(env: &Env, asked: &Export) -> Result<ExitCode, String> {
    let pool = SalvagedPool::open(env, &asked.pool).await.map_err(|error| explained(&error))?;
    let copies = copies_of(&pool).await;
    let (Some(wanted), Some(path)) = (&asked.volume, &asked.file) else {
        print!("{}", list(&copies, &asked.output));
        return Ok(ExitCode::SUCCESS);
    };
    let mut found: Vec<&Copy> = copies.iter().filter(|copy| copy.is(wanted)).collect();
    // A deleted volume may stay beside a new one of its name.
    let has_it = |copy: &&Copy| copy.select_snapshot(asked.snapshot.as_deref()).is_ok();
    if found.iter().any(has_it) {
        found.retain(has_it);
    }
    let [copy] = found[..] else {
        let is_snapshot = |copy: &Copy| copy.select_snapshot(Some(wanted)).is_ok();
        let problem = match found.len() {
            0 if copies.iter().any(is_snapshot) => {
                format!("{wanted:?} is a snapshot: name its volume, and add --snapshot {wanted}")
            }
            0 => format!("no volume {wanted:?} here; the pool has"),
            _ => format!("{wanted:?} is not clear; give the id or the replica of one of"),
        };
        let shown = if found.is_empty() { list(&copies, "table") } else { list(found, "table") };
        return Err(format!("{problem}\n{shown}"));
    };
    let volume = copy.volume.as_ref().map_err(Clone::clone)?;
    let snapshot = copy.select_snapshot(asked.snapshot.as_deref())?;
    let volume = &OfflineVolume {
        size: snapshot.map_or(volume.size, |snapshot| snapshot.size),
        ..volume.clone()
    };
    let snapshot = snapshot.map(|kept| kept.id);
    let ciphers = ciphers_of(&copy.replica, keyring(asked.keys.as_deref(), volume)?);
    let mut image = Image::create(path, volume.size, asked.force, ("pool", &asked.pool))?;
    let mut report = Report::new(&pool, copy, volume, snapshot);
    let written = write(copy, &ciphers, snapshot, volume, &mut image, &mut report).await;
    written
        .map_err(|error| format!("{}: {error}; what was written is not whole", path.display()))?;
    image.finish().map_err(|error| format!("{}: {error}", path.display()))?;
    report.print(path, &asked.output);
    Ok(if report.is_complete() { ExitCode::SUCCESS } else { ExitCode::from(INCOMPLETE) })
}

/// The keys in `folder`. Fails unless they include that of `volume`, if it has one.
fn keyring(folder: Option<&Path>, volume: &OfflineVolume) -> Result<Arc<Keyring>, String> {
    if let Some(folder) = folder.filter(|folder| !folder.is_dir()) {
        return Err(format!(
            "{folder:?} is no folder: give --keys the one that has the keys' files"
        ));
    }
    let files = folder.map(read_key_folder).transpose().map_err(|error| error.to_string())?;
    let read = |file: KeyFile| file.key(&KeyText::read(&file.path)?, |_| Err(BY_VAULT.to_owned()));
    let (ring, mut keys, mut problems) = (Keyring::default(), Vec::new(), Vec::new());
    for file in files.into_iter().flatten() {
        match file.and_then(read) {
            Ok(key) => keys.push(Arc::new(key)),
            Err(error) => problems.push(format!("\n{error}")),
        }
    }
    ring.set(keys, Vec::new());
    match volume.keys.wrapper().filter(|key| ring.find(key).is_none()) {
        None => Ok(Arc::new(ring)),
        Some(key) => Err(format!(
            "volume {:?} is encrypted: give --keys with a folder that has the key {key} with the \
             fingerprint {:016x}{}",
            volume.name,
            key.fingerprint,
            problems.concat()
        )),
    }
}

/// What to do about a pool that can't be opened.
fn explained(error: &OpenPoolError) -> String {
    match error {
        OpenPoolError::Store(OpenStoreError::Io(io)) if io.kind() == io::ErrorKind::WouldBlock => {
            format!(
                "{io}\nA running ballastd has this pool. End it first, and keep it from being started \
                 again until this is done; or, where the volume is still served, copy it with nbdcopy."
            )
        }
        OpenPoolError::Store(
            OpenStoreError::SuperblocksDamaged { .. } | OpenStoreError::CheckpointDamaged { .. },
        ) => "what says where everything lies is damaged: no volume can be read out of this pool. \
              Keep the disk, and try the others"
            .into(),
        _ => error.to_string(),
    }
}

async fn write(
    copy: &Copy,
    ciphers: &Ciphers,
    snapshot: Option<SnapshotId>,
    volume: &OfflineVolume,
    image: &mut Image,
    report: &mut Report,
) -> io::Result<()> {
    let size = volume.size;
    let blocks = size.div_ceil(BLOCK_SIZE_U64);
    let ranges = (0..blocks).step_by(STEP as usize).map(|start| {
        let count = (blocks - start).min(u64::from(STEP));
        BlockRange::new(start, count as u32)
    });
    let read = |range| async move {
        (range, volume.salvage(&copy.replica, ciphers, snapshot, range).await)
    };
    let mut parts = stream::iter(ranges).map(read).buffered(DEPTH);
    let (is_terminal, mut shown) = (io::stderr().is_terminal(), None);
    while let Some((range, parts)) = parts.next().await {
        let mut block = range.start;
        for Salvaged { content, count, problem, .. } in parts {
            let bytes = u64::from(count) * BLOCK_SIZE_U64;
            if let Some(problem) = problem {
                let offset = block * BLOCK_SIZE_U64;
                report.note(offset, bytes.min(size - offset), problem, content.is_some());
            }
            match content {
                Some(ReadContent::Data(payload)) => {
                    assert_eq!(payload.len(), count as usize * BLOCK_SIZE);
                    image.data(&payload)?;
                }
                Some(ReadContent::Hole) | None => image.zeroes(bytes)?,
            }
            block += u64::from(count);
        }
        if is_terminal {
            show_progress(block, blocks, &mut shown);
        }
    }
    if is_terminal {
        eprintln!();
    }
    Ok(())
}

/// Shows on standard error how many of `blocks` are done, if the percentage differs from `shown`.
fn show_progress(done: u64, blocks: u64, shown: &mut Option<u64>) {
    let percent = done * 100 / blocks.max(1);
    if shown.replace(percent) != Some(percent) {
        let mib = |blocks: u64| (blocks * BLOCK_SIZE_U64) >> 20;
        eprint!("\r{percent:3}%  {} of {} MiB", mib(done), mib(blocks));
    }
}
