//! A standby's jobs: one writes what a newer backup has otherwise, and one wins the series.
//!
//! The position that it reports is behind every write that may be lost, as a restore's is.

use ballast_block::changed::ChangedPage;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_cluster::backups::{BackupId, Finish, FollowWork};
use ballast_cluster::limits::{JOB_CALL_BLOCKS_MAX, JOB_CALL_RUNS_MAX, JOB_CALL_TRIM_BLOCKS_MAX};
use ballast_repository::{Backup, Catalog, Changes, Loss, Piece, Reader};
use futures_util::future::try_join;

use crate::attempt::{Attempt, find, id_of};
use crate::error::{Stop, VERIFY};
use crate::source;
use crate::world::Purpose;

/// The catalog decides which of two sites goes on: only one writer finds it final.
pub(crate) async fn promote(attempt: &Attempt<'_>) -> Result<Finish, Stop> {
    let mut writer = attempt.writer(Purpose::Change).await?;
    let (catalog, last) = (writer.catalog(), attempt.assignment.last);
    let has_final = catalog.final_backup().is_some_and(|backup| Some(id_of(backup)) == last);
    if !has_final && catalog.owner != attempt.owner() {
        return Err(Stop::Never(format!("{} has been promoted meanwhile", catalog.owner)));
    }
    writer.take_over(attempt.owner());
    attempt.commit(writer).await?;
    Ok(attempt.done())
}

pub(crate) async fn follow(attempt: &Attempt<'_>, work: &FollowWork) -> Result<Finish, Stop> {
    let mut difference = Difference::new(attempt, work).await?;
    let end = difference.end;
    let mut position = attempt.job().progress.position.min(end);
    attempt.begin_at(position, end);
    let mut batch = difference.batch(position).await?;
    while position < end {
        let next = difference.batch(batch.0.end);
        (position, batch) = try_join(write(attempt, batch), next).await?;
    }
    Ok(attempt.done())
}

/// Returns the position after it.
async fn write(attempt: &Attempt<'_>, (runs, data): (ChangedPage, Vec<u8>)) -> Result<u64, Stop> {
    let bytes = data.len() as u64;
    attempt.write(&runs, data).await?;
    let progress = &mut *attempt.progress.borrow_mut();
    (progress.position, progress.copied) = (runs.end, progress.copied + bytes / BLOCK_SIZE_U64);
    Ok(runs.end)
}

/// What must be written for the volume to equal the backup. Answers in ascending order.
struct Difference<'a> {
    attempt: &'a Attempt<'a>,
    /// What the backups since the volume's own have added. `None` if everything is written.
    newer: Option<Reader>,
    /// The whole backup, unless the first is enough.
    all: Option<Reader>,
    /// What the volume has changed since its own backup, up to the size that it had.
    local: Option<(Changes, u64)>,
    skips_holes: bool,
    /// The backup's blocks. From there to `end` the volume is trimmed.
    blocks: u64,
    end: u64,
}

/// If the job's backup builds on the volume's own and on all that were begun: the number of the
/// first, and the blocks of the largest.
fn base(attempt: &Attempt<'_>, work: &FollowWork, catalog: &Catalog) -> Option<(u32, u64)> {
    let last = attempt.assignment.last.filter(|_| work.base.is_some())?;
    let earlier =
        |id: &BackupId| find(catalog, *id).filter(|backup| backup.number <= work.backup.number);
    let all: Vec<&Backup> = work.begun.iter().chain([&last]).map(earlier).collect::<Option<_>>()?;
    Some((last.number, all.into_iter().map(Backup::blocks).max()?))
}

impl<'a> Difference<'a> {
    async fn new(attempt: &'a Attempt<'a>, work: &FollowWork) -> Result<Self, Stop> {
        let (repository, catalog, backup) = attempt.open_backup(work.backup).await?;
        let (series, number, blocks) = (attempt.series(), backup.number, backup.blocks());
        let (mut base, mut local) = (base(attempt, work, &catalog), None);
        if base.is_some() && work.base.is_some_and(|base| base.is_kept) {
            let size_bytes =
                attempt.assignment.cut.as_ref().ok_or_else(source::garbled)?.size_bytes;
            let first = source::changes(attempt, 0, true).await?;
            local = first.map(|page| (page, size_bytes / BLOCK_SIZE_U64));
            base = base.filter(|_| local.is_some());
        }
        if base.is_none() && !work.is_first {
            let note =
                "everything is written, because the blocks that the standby lacks are unknown";
            attempt.progress.borrow_mut().note = note.to_owned();
        }
        let end = match base.filter(|_| local.is_none()) {
            _ if work.is_first => blocks,
            Some((_, largest)) => blocks.max(largest),
            None => work.volume_bytes / BLOCK_SIZE_U64,
        };
        let since = |(last, _)| Reader::since(&repository, series, &catalog, (last, number));
        let all = (base.is_none() || local.is_some())
            .then(|| Reader::new(&repository, series, &catalog, number));
        Ok(Self {
            attempt,
            newer: base.map(since),
            all,
            local,
            skips_holes: work.is_first,
            blocks,
            end,
        })
    }

    /// Whether the volume has changed that block itself, and up to where that is the same.
    async fn is_local(&mut self, block: u64) -> Result<(bool, u64), Stop> {
        let Some((page, _)) = self.local.as_mut().filter(|(_, end)| block < *end) else {
            return Ok((false, u64::MAX));
        };
        if block >= page.end {
            let forgotten =
                || Stop::Never("the volume has lost its record of its own changes".into());
            *page = source::changes(self.attempt, block, true).await?.ok_or_else(forgotten)?;
        }
        Ok(page.at(block))
    }

    /// The first piece from that block on, or else how many blocks stay as they are.
    async fn at(&mut self, block: u64) -> Result<Result<Piece, u64>, Stop> {
        if block >= self.blocks {
            return Ok(Ok(Piece::Hole(self.end - block)));
        }
        let mut blocks = block..self.blocks;
        if let Some(newer) = &mut self.newer {
            let count = match newer.read(blocks.clone()).await? {
                Piece::Lost(count, Loss::Uncovered) => count,
                piece => return Ok(Ok(piece)),
            };
            let (is_local, same) = self.is_local(block).await?;
            blocks.end = same.min(block + count);
            if !is_local {
                return Ok(Err(blocks.end - block));
            }
        }
        Ok(match self.all.as_mut().expect("it was made for this").read(blocks).await? {
            // Block 0 is trimmed even so: a volume that was never written can't be rolled back.
            Piece::Hole(_) if self.skips_holes && block == 0 => Ok(Piece::Hole(1)),
            Piece::Hole(count) if self.skips_holes => Err(count),
            piece => Ok(piece),
        })
    }

    /// What one call writes and trims. The page ends where the next begins.
    async fn batch(&mut self, start: u64) -> Result<(ChangedPage, Vec<u8>), Stop> {
        let (mut runs, mut data) =
            (ChangedPage { end: start, ..ChangedPage::default() }, Vec::new());
        let mut room = [JOB_CALL_TRIM_BLOCKS_MAX, JOB_CALL_BLOCKS_MAX];
        while runs.end < self.end && runs.runs.len() < JOB_CALL_RUNS_MAX && !room.contains(&0) {
            let block = runs.end;
            let mut piece = match self.at(block).await? {
                Ok(Piece::Lost(_, loss)) => {
                    let at = block * BLOCK_SIZE_U64;
                    let problem = format!("the newest backup lacks the bytes at {at}: {loss}");
                    return Err(Stop::Found(problem, VERIFY));
                }
                Ok(piece) => piece,
                Err(count) => {
                    runs.end += count;
                    continue;
                }
            };
            let is_data = matches!(piece, Piece::Data(_));
            let room = &mut room[usize::from(is_data)];
            let piece = piece.split_to(piece.blocks().min(*room));
            (*room, runs.end) = (*room - piece.blocks(), block + piece.blocks());
            runs.push(block..runs.end, is_data);
            if let Piece::Data(bytes) = piece {
                data.extend_from_slice(&bytes);
            }
        }
        Ok((runs, data))
    }
}
