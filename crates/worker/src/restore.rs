//! A restore job: writes a backup's data to a new volume, from where the last worker came to.
//!
//! The position that it reports is behind every write that may be lost. A test also has the node
//! compare the result with the snapshot.

use std::ops::Range;

use ballast_block::changed::ChangedPage;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::show::show_size;
use ballast_cluster::backups::protocol::{Call, Page, Read};
use ballast_cluster::backups::{CheckWork, Finish, Outcome, RestoreWork};
use ballast_cluster::limits::JOB_CALL_BLOCKS_MAX;
use ballast_repository::{Loss, Piece, Reader};
use futures_util::future::try_join;

use crate::attempt::Attempt;
use crate::error::{Stop, VERIFY};
use crate::source::{DataMap, data_at, garbled};

/// Lost ranges that a restore names in its note. The worker's log has them all.
const LOSSES_NOTED_MAX: usize = 8;

/// What one call writes, and what is lost between it.
#[derive(Default)]
struct Batch {
    /// Its end is that of the batch.
    runs: ChangedPage,
    data: Vec<u8>,
    lost: Vec<(Range<u64>, Loss)>,
}

pub(crate) async fn run(attempt: &Attempt<'_>, work: &RestoreWork) -> Result<Finish, Stop> {
    let (repository, catalog, backup) = attempt.open_backup(work.backup).await?;
    if backup.is_doubted && !work.skips_damaged {
        return Err(Stop::Never(format!(
            "{DOUBTED}. Restore a newer backup, or use --skip-damaged"
        )));
    }
    let mut reader = Reader::new(&repository, attempt.series(), &catalog, backup.number);
    drop(catalog);
    let end = backup.blocks();
    let mut position = attempt.job().progress.position.min(end);
    attempt.begin_at(position, end);
    let mut map = work.tested_by.map(|_| DataMap::default());
    let mut batch = read(&mut reader, position..end, work).await?;
    while position < end {
        let next = read(&mut reader, batch.runs.end..end, work);
        let written = write(attempt, position, batch, map.as_mut());
        (position, batch) = try_join(written, next).await?;
    }
    let lost = attempt.progress.borrow().lost * BLOCK_SIZE_U64;
    let finish = match lost {
        0 if backup.is_doubted => attempt.end(Outcome::Damaged, DOUBTED.to_owned()),
        0 => attempt.done(),
        _ => attempt.end(
            Outcome::Damaged,
            format!("{} of the backup are lost, and read as zeroes", show_size(lost)),
        ),
    };
    Ok(Finish { check: (!reader.damaged().is_empty()).then_some(VERIFY), ..finish })
}

const DOUBTED: &str = "a check has found that this backup may differ from what the volume held";

async fn read(reader: &mut Reader, blocks: Range<u64>, work: &RestoreWork) -> Result<Batch, Stop> {
    let mut batch = Batch::default();
    batch.runs.end = blocks.start;
    while batch.runs.end < blocks.end && (batch.lost.len() as u64) < JOB_CALL_BLOCKS_MAX {
        let (start, room) =
            (batch.runs.end, JOB_CALL_BLOCKS_MAX - batch.data.len() as u64 / BLOCK_SIZE_U64);
        if room == 0 {
            break;
        }
        let mut piece = reader.read(start..blocks.end).await?;
        if matches!(piece, Piece::Data(_)) {
            piece = piece.split_to(piece.blocks().min(room));
        }
        batch.runs.end += piece.blocks();
        let blocks = start..batch.runs.end;
        match piece {
            Piece::Data(bytes) => {
                batch.runs.push(blocks, true);
                // Growing step by step would copy it again and again.
                batch.data.reserve_exact((room * BLOCK_SIZE_U64) as usize);
                batch.data.extend_from_slice(&bytes);
            }
            // A new volume reads as zeroes, and a blank one stays blank.
            Piece::Hole(_) => {}
            Piece::Lost(_, loss) if work.skips_damaged => match batch.lost.last_mut() {
                Some((last, why)) if last.end == start && *why == loss => last.end = blocks.end,
                _ => batch.lost.push((blocks, loss)),
            },
            // The pack may be intact, and the job keeps its progress until the pack is back.
            Piece::Lost(_, Loss::Damaged(damage))
                if damage.problem.is_withheld() && work.tested_by.is_none() =>
            {
                return Err(Stop::Later(format!(
                    "{damage}. The restore continues when the object can be read. Run `ballastctl \
                     backup verify` to find the backups that do not need the object"
                )));
            }
            Piece::Lost(_, loss) => {
                let problem = format!(
                    "the backup lacks the bytes at {}: {loss}. Run `ballastctl backup verify` to \
                     find an intact backup, or use --skip-damaged to restore lost bytes as zeroes",
                    start * BLOCK_SIZE_U64
                );
                return Err(match loss {
                    Loss::Unreadable => Stop::Never(problem),
                    Loss::Damaged(_) | Loss::Uncovered => Stop::Found(problem, VERIFY),
                });
            }
        }
    }
    Ok(batch)
}

/// Returns the position after it.
async fn write(
    attempt: &Attempt<'_>,
    start: u64,
    batch: Batch,
    test: Option<&mut DataMap>,
) -> Result<u64, Stop> {
    let Batch { runs, data, lost } = batch;
    let bytes = data.len() as u64;
    attempt.write(&runs, data).await?;
    if let Some(map) = test {
        compare(attempt, start, runs.clone(), map).await?;
    }
    let progress = &mut *attempt.progress.borrow_mut();
    (progress.position, progress.copied) = (runs.end, progress.copied + bytes / BLOCK_SIZE_U64);
    for (blocks, loss) in lost {
        let (count, at) = (blocks.end - blocks.start, blocks.start * BLOCK_SIZE_U64);
        let text = format!("lost: {} bytes at {at}", count * BLOCK_SIZE_U64);
        attempt.log(&format!("has {text}: {loss}"));
        progress.lost += count;
        match progress.note.matches("lost").count() {
            0 => progress.note = text,
            1..LOSSES_NOTED_MAX => progress.note += &format!("; {text}"),
            LOSSES_NOTED_MAX => progress.note += "; see the worker's log for the other lost ranges",
            _ => {}
        }
    }
    Ok(runs.end)
}

/// Has the node compare all blocks from `start` on where the backup or the snapshot has data.
async fn compare(
    attempt: &Attempt<'_>,
    start: u64,
    mut written: ChangedPage,
    map: &mut DataMap,
) -> Result<(), Stop> {
    written.fill_gaps(start);
    let (mut asked, mut count) = (ChangedPage::default(), 0);
    for run in written.runs {
        let Range { start: mut block, end } = run.blocks;
        while block < end {
            let (is_data, same) =
                if run.is_data { (true, end) } else { data_at(attempt, map, block).await? };
            let room = if is_data { block + JOB_CALL_BLOCKS_MAX - count } else { end };
            asked.end = end.min(same).min(room);
            if is_data {
                asked.push(block..asked.end, true);
                count += asked.end - block;
            }
            block = asked.end;
            if count == JOB_CALL_BLOCKS_MAX || (count > 0 && block == written.end) {
                expect_same(attempt, &std::mem::take(&mut asked)).await?;
                count = 0;
            }
        }
    }
    Ok(())
}

async fn expect_same(attempt: &Attempt<'_>, runs: &ChangedPage) -> Result<(), Stop> {
    let (job, epoch) = attempt.hold();
    let answer = attempt.call(Call::Read(Read { job, epoch, blocks: Page::of(runs, 0) })).await?;
    match answer.blocks.ok_or_else(garbled)?.differs {
        None => Ok(()),
        Some(block) => Err(Stop::Found(
            format!(
                "the restored volume differs from the snapshot at byte {}. This is a bug in \
                 Ballast: please report it. The next backup copies the whole volume",
                block * BLOCK_SIZE_U64
            ),
            CheckWork { is_whole: false, doubts: true },
        )),
    }
}
