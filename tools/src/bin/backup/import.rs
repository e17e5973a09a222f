//! `import`: backs an image up. The image is read once, in order, and its changes are found by
//! comparing it with the last backup.

use std::fs::{File, Metadata};
use std::io::{self, IsTerminal, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use ballast_block::BLOCK_SIZE;
use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::limits::VOLUME_BYTES_MAX;
use ballast_block::show::show_size;
use ballast_repository::limits::NAME_BYTES_MAX;
use ballast_repository::{
    Changes, Error, Piece, Reader, Request, Shape, Source, State, System, back_up,
};
use bytes::Bytes;
use nix::errno::Errno;
use nix::unistd::{Whence, lseek};
use uuid::Uuid;

use crate::cli::{Format, Import};
use crate::list;
use crate::output::{Failure, Outcome, Progress, print, say, warn};
use crate::session::{Machine, Purpose, Session};

pub async fn run(session: &Session, asked: &Import) -> Result<Outcome, Failure> {
    let (repository, name) = (&session.repository, &asked.name);
    check_name(name)?;
    // The claim ends other commands, so what can be refused is refused before it.
    let mut source = ImageSource::open(&asked.image, asked.size)?;
    if source.size > VOLUME_BYTES_MAX {
        return Err(Failure::at(&asked.image)(Error::TooLarge(source.size)));
    }
    let (series, time_ms) = (repository.series_of_images(name), Machine.now_ms());
    let mut writer = session.writer(series, Purpose::Add).await?;
    let catalog = writer.catalog();
    let last = catalog.backups.last().filter(|_| !asked.full);
    source.last = last
        .map(|backup| (Reader::new(repository, series, catalog, backup.number), backup.blocks()));
    let request = Request {
        job: job(&source),
        name: name.clone(),
        time_ms,
        size: source.size,
        since: last.map(|backup| backup.finished_by),
        shape: Shape::default(),
        origin: None,
    };
    if catalog
        .unfinished
        .as_ref()
        .is_some_and(|unfinished| unfinished.job == request.job && unfinished.position > 0)
    {
        say("An earlier import of this file was interrupted. Its data is reused if it is still \
             valid.");
    }
    let backup = back_up(&mut writer, &request, &mut source).await?;
    source.check_end()?;
    let is_suspect = writer.catalog().states().any(|entry| entry == (&backup, State::Suspect));
    if is_suspect && session.objects.store.locks().is_some() {
        warn(
            "this backup depends on a damaged pack, so the object lock may not protect it. Run \
             the import again",
        );
    }
    let damaged = source.last.take().map_or_default(|(reader, _)| reader.damaged().clone());
    drop(source);
    writer.mark_damaged(&damaged);
    let catalog = session.finish(writer).await?.catalog;
    print(&match asked.output {
        Format::Json => format!("{:#}", list::record(series, &catalog, &backup, State::Stored)),
        Format::Table => format!(
            "Created backup {name}@{} of {}. It added {} to the repository.",
            backup.number,
            show_size(backup.size),
            show_size(backup.uploaded)
        ),
    })?;
    // This backup is whole, so a script must go on.
    if let Some(damage) = damaged.values().next() {
        warn(format!(
            "the previous backup has lost data because {damage}. Run `ballast-backup verify \
             {name}`"
        ));
    }
    Ok(Outcome::Whole)
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "-_./".contains(character);
    let begins_well = name.starts_with(|character: char| character.is_ascii_alphanumeric());
    if name.len() > NAME_BYTES_MAX || !begins_well || !name.chars().all(is_allowed) {
        let rule = format!(
            "up to {NAME_BYTES_MAX} characters from a-z, A-Z, 0-9 and -_./, starting with a \
             letter or digit"
        );
        return Err(format!("{name:?} is not a valid backup name: use {rule}").into());
    }
    if Uuid::try_parse(name).is_ok() {
        return Err(format!("{name} looks like a series id. Choose another name").into());
    }
    Ok(())
}

/// The same for a file that has not changed, so that its import goes on after a kill. Nothing tells
/// that of a device or a pipe.
fn job(source: &ImageSource) -> Uuid {
    let mut id = [0; 16];
    match source.version {
        Some(version) => {
            let bytes = version.map(i64::to_le_bytes).concat();
            let sum = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &bytes);
            id.copy_from_slice(&sum.as_ref()[..16]);
        }
        None => Machine.fill_random(&mut id),
    }
    Uuid::from_bytes(id)
}

/// Blocks that are read at once: 4 MiB.
const WINDOW_BLOCKS: u64 = 1_024;
/// Runs after which an answer ends. A hole of the image can lie over any number.
const RUNS_MAX: usize = 4_096;

struct ImageSource {
    path: PathBuf,
    file: File,
    /// In bytes.
    size: u64,
    is_stream: bool,
    /// As it was opened. Only a file has one.
    version: Option<[i64; 7]>,
    /// The blocks that were last read; no bytes for a hole.
    window: (Range<u64>, Option<Bytes>),
    /// The last backup, and its size in blocks.
    last: Option<(Reader, u64)>,
    progress: Progress,
}

/// Differs once the file has been written to.
fn version(file: &Metadata) -> Option<[i64; 7]> {
    let [device, inode, size] = [file.dev(), file.ino(), file.size()].map(u64::cast_signed);
    let all =
        [device, inode, size, file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()];
    file.is_file().then_some(all)
}

impl ImageSource {
    fn open(path: &Path, given_size: Option<u64>) -> Result<Self, Failure> {
        let is_input = path == Path::new("-");
        let shown = if is_input { Path::new("standard input") } else { path };
        let input = || io::stdin().as_fd().try_clone_to_owned().map(File::from);
        if path.to_str().is_some_and(|path| path.starts_with("nbd") && path.contains("://")) {
            return Err(
                "cannot read an NBD URI directly. Pipe the volume in with `nbdcopy URI - |`, and \
                 give - as the image, with --size"
                    .to_owned()
                    .into(),
            );
        }
        let mut file =
            if is_input { input() } else { File::open(path) }.map_err(Failure::at(shown))?;
        // A write through a mapping changes the file's times only if its page was clean. Pipes and
        // some file systems refuse this.
        let _ = file.sync_data();
        let found = file.metadata().map_err(Failure::at(shown))?;
        let is_stream = !found.is_file() && !found.file_type().is_block_device();
        let own_size = (!is_stream).then(|| file.seek(SeekFrom::End(0))).transpose();
        let size = match (own_size.map_err(Failure::at(shown))?, given_size) {
            _ if found.is_dir() || file.is_terminal() => {
                Err("give a file, a device or a pipe".into())
            }
            (Some(own), Some(given)) if own != given => {
                Err(format!("the image has {own} bytes, not {given}. Omit --size"))
            }
            (Some(0), _) | (None, Some(0)) => {
                Err("the image is empty, so there is nothing to back up".into())
            }
            (Some(size), _) | (None, Some(size)) => Ok(size),
            (None, None) => {
                Err("a pipe needs --size, so that truncated input can be detected".into())
            }
        }
        .map_err(Failure::at(shown))?;
        let (path, version, progress) = (shown.to_owned(), version(&found), Progress::up_to(size));
        Ok(Self {
            path,
            file,
            size,
            is_stream,
            version,
            window: (0..0, None),
            last: None,
            progress,
        })
    }

    /// Checks that all that was read is of one image.
    fn check_end(&mut self) -> Result<(), Error> {
        let has_more =
            self.is_stream && self.file.read(&mut [0]).map_err(|error| self.failed(error))? > 0;
        let found = self.file.metadata().map_err(|error| self.failed(error))?;
        match (has_more, version(&found) == self.version) {
            (true, _) => Err(self.failed(format!(
                "the input has more than the {} bytes given by --size",
                self.size
            ))),
            (_, false) => Err(self.failed(
                "the image has changed during the import. Stop whatever writes to it, and try \
                 again",
            )),
            _ => Ok(()),
        }
    }

    fn failed(&self, problem: impl std::fmt::Display) -> Error {
        Error::Source(format!("{}: {problem}", self.path.display()))
    }

    fn load(&mut self, block: u64) -> Result<(), Error> {
        if self.window.0.contains(&block) {
            return Ok(());
        }
        assert!(
            !self.is_stream || block == self.window.0.end,
            "a pipe can only be read sequentially"
        );
        let (start, blocks) = (block * BLOCK_SIZE_U64, self.size.div_ceil(BLOCK_SIZE_U64));
        self.progress.at(start);
        let data = self.next_data(start);
        if data.start / BLOCK_SIZE_U64 > block {
            self.window = (block..blocks.min(data.start / BLOCK_SIZE_U64), None);
            return Ok(());
        }
        let end =
            data.end.div_ceil(BLOCK_SIZE_U64).min(blocks).clamp(block + 1, block + WINDOW_BLOCKS);
        let mut bytes = vec![0; (end - block) as usize * BLOCK_SIZE];
        let part = &mut bytes[..(self.size.min(end * BLOCK_SIZE_U64) - start) as usize];
        let read = match self.is_stream {
            true => self.file.read_exact(part),
            false => self.file.read_exact_at(part, start),
        };
        read.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.failed(format!("the input ends before {} bytes", self.size))
            }
            _ => self.failed(format!("{error}, in the {} bytes at {start}", part.len())),
        })?;
        self.window = (block..end, Some(bytes.into()));
        Ok(())
    }

    /// The next bytes that are no hole, as far as the file system knows.
    fn next_data(&self, start: u64) -> Range<u64> {
        let seek =
            |from: u64, to: Whence| lseek(&self.file, from as i64, to).map(|offset| offset as u64);
        match self.version.map(|_| seek(start, Whence::SeekData)) {
            Some(Ok(data)) => data..seek(data, Whence::SeekHole).unwrap_or(u64::MAX),
            Some(Err(Errno::ENXIO)) => u64::MAX..u64::MAX,
            _ => start..u64::MAX,
        }
    }
}

impl Source for ImageSource {
    async fn changes(&mut self, from: u64) -> Result<Changes, Error> {
        self.load(from)?;
        let (last, blocks) = self.last.as_mut().expect("changes are asked for only since a backup");
        let (window, new) = &self.window;
        let mut changes = Changes { end: from, ..Changes::default() };
        let limit = window.end.min(*blocks);
        while changes.end < limit && changes.runs.len() < RUNS_MAX {
            let old = last.read(changes.end..limit).await?;
            let blocks = changes.end..changes.end + old.blocks();
            changes.end = blocks.end;
            let mut add = |run: Range<u64>| match changes.runs.back_mut() {
                Some(before) if before.end == run.start => before.end = run.end,
                _ => changes.runs.push_back(run),
            };
            let old = match (old, new) {
                (Piece::Hole(_), None) => continue,
                (Piece::Hole(_), Some(_)) => None,
                (Piece::Data(bytes), Some(_)) => Some(bytes),
                (Piece::Data(_), None) | (Piece::Lost(..), _) => {
                    add(blocks);
                    continue;
                }
            };
            for block in blocks.clone() {
                if block_in(&old, block - blocks.start) != block_in(new, block - window.start) {
                    add(block..block + 1);
                }
            }
        }
        Ok(changes)
    }

    async fn read(&mut self, blocks: Range<u64>) -> Result<Piece, Error> {
        self.load(blocks.start)?;
        let (window, bytes) = &self.window;
        let end = blocks.end.min(window.end);
        let at = |block: u64| (block - window.start) as usize * BLOCK_SIZE;
        Ok(match bytes {
            Some(bytes) => Piece::Data(bytes.slice(at(blocks.start)..at(end))),
            None => Piece::Hole(end - blocks.start),
        })
    }
}

fn block_in(bytes: &Option<Bytes>, block: u64) -> &[u8] {
    bytes
        .as_ref()
        .map_or(&[0; BLOCK_SIZE], |bytes| &bytes[block as usize * BLOCK_SIZE..][..BLOCK_SIZE])
}
