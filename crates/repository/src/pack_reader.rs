//! A stored pack: its index, and its frames in ascending order. Returns no byte unchecked.

use std::ops::Range;

use ballast_block::BLOCK_SIZE;
use bytes::Bytes;

use crate::catalog::Pack;
use crate::error::{Error, Problem};
use crate::index::Index;
use crate::limits::FRAME_BYTES_MAX;
use crate::names::SeriesId;
use crate::repository::Repository;
use crate::sealed::{Cipher, HEADER_BYTES};
use crate::store::{Part, Pending, Store};

const NOTHING: (Range<usize>, Part) = (0..0, Err(Problem::Missing));

/// A pack whose header and index have been asked for.
pub(crate) struct Opening {
    pub(crate) pack: Pack,
    name: String,
    head: Pending<Part>,
}

/// A pack whose index is whole.
pub(crate) struct PackReader {
    name: String,
    head_bytes: u64,
    cipher: Cipher,
    pub(crate) index: Index,
    /// Frames as they are stored, or as much of them as the object has.
    fetched: (Range<usize>, Part),
    ahead: Option<(Range<usize>, Pending<Part>)>,
    /// The frame that was last asked for.
    current: Option<(usize, Result<Bytes, Problem>)>,
}

impl Opening {
    pub(crate) fn begin(repository: &Repository, series: SeriesId, pack: Pack) -> Self {
        let name = series.pack(pack.id);
        Self { pack, head: repository.store.get(&name, 0..pack.head_bytes.into()), name }
    }

    pub(crate) async fn finish(self, repository: &Repository) -> Result<PackReader, Error> {
        let Self { pack, name, head } = self;
        let head = head.await?;
        let open = || {
            let head = head.as_ref().map_err(|problem| *problem)?;
            let frame =
                head.get(HEADER_BYTES..pack.head_bytes as usize).ok_or(Problem::Truncated)?;
            let cipher = Cipher::of(repository.secret(), &name, head)?;
            let index = Index::decode(&cipher.open(0, frame, FRAME_BYTES_MAX)?)?;
            let bytes = u64::from(pack.head_bytes) + index.offsets[index.frames()];
            match (&index.span, index.held, bytes) == (&pack.span(), pack.held, pack.bytes.into()) {
                true => Ok((cipher, index)),
                false => Err(Problem::Invalid("its index does not agree with the catalog")),
            }
        };
        let (cipher, index) = open().map_err(|problem: Problem| problem.of(&name))?;
        let (head_bytes, fetched) = (pack.head_bytes.into(), NOTHING);
        Ok(PackReader { name, head_bytes, cipher, index, fetched, ahead: None, current: None })
    }
}

impl PackReader {
    /// The blocks of a frame of data, counted from 0. It asks the store for `range_bytes` at once,
    /// and for as many again in advance.
    pub(crate) async fn frame(
        &mut self,
        store: &dyn Store,
        frame: usize,
        range_bytes: u64,
    ) -> Result<Bytes, Error> {
        let opened = match self.current.take() {
            Some((current, opened)) if current == frame => opened,
            _ => {
                self.fetch(store, frame, range_bytes).await?;
                let opened = self.open(frame);
                if self.fetched.0.end == frame + 1 {
                    self.fetched = NOTHING;
                }
                opened
            }
        };
        self.current = Some((frame, opened.clone()));
        Ok(opened.map_err(|problem| problem.of(&self.name))?)
    }

    async fn fetch(&mut self, store: &dyn Store, frame: usize, bytes: u64) -> Result<(), Error> {
        if self.fetched.0.contains(&frame) {
            return Ok(());
        }
        self.fetched = NOTHING;
        let ahead = self.ahead.take().filter(|(frames, _)| frames.contains(&frame));
        let (frames, pending) = ahead.unwrap_or_else(|| self.ask(store, frame, bytes));
        // Where many packs share the memory, none can hold a second frame.
        if frames.len() > 1 && frames.end < self.index.frames() {
            self.ahead = Some(self.ask(store, frames.end, bytes));
        }
        self.fetched = (frames, pending.await?);
        // One bad sector fails a whole range, and must cost only its frame.
        if self.fetched.1 == Err(Problem::Unreadable) && self.fetched.0.len() > 1 {
            let (frames, pending) = self.ask(store, frame, 0);
            self.fetched = (frames, pending.await?);
        }
        Ok(())
    }

    fn ask(&self, store: &dyn Store, first: usize, bytes: u64) -> (Range<usize>, Pending<Part>) {
        let offsets = &self.index.offsets;
        let end = (offsets.partition_point(|offset| *offset <= offsets[first] + bytes) - 1)
            .max(first + 1);
        let range = self.head_bytes + offsets[first]..self.head_bytes + offsets[end];
        (first..end, store.get(&self.name, range))
    }

    fn open(&self, frame: usize) -> Result<Bytes, Problem> {
        let ((frames, stored), index) = (&self.fetched, &self.index);
        let at = |frame: usize| (index.offsets[frame] - index.offsets[frames.start]) as usize;
        let stored = stored.as_ref().map_err(|problem| *problem)?;
        let sealed = stored.get(at(frame)..at(frame + 1)).ok_or(Problem::Truncated)?;
        let blocks = index.frame_blocks.min(index.held - frame as u32 * index.frame_blocks);
        let bytes = blocks as usize * BLOCK_SIZE;
        let plain = self.cipher.open(frame as u32 + 1, sealed, bytes)?;
        match plain.len() == bytes {
            true => Ok(plain.into()),
            false => Err(Problem::Invalid("a frame has too few blocks")),
        }
    }
}
