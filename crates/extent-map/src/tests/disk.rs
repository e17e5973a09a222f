//! A disk in memory, and the accounting that a pool would keep.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{FreedSink, PageAddress, PageIo, PageIoError, Place, turn};

/// What the pool counts.
#[derive(Clone, Default)]
pub struct Accounts {
    /// Places of payload that the map has not reported as freed.
    pub live: BTreeSet<u64>,
}

/// A transient fault in one read of a page that is intact on disk.
#[derive(Clone, Copy, Debug)]
pub enum Mishap {
    Error,
    FlippedBit,
}

#[derive(Default)]
pub struct Disk {
    /// Faults by page offset; each spoils one read.
    pub mishaps: RefCell<BTreeMap<u64, Vec<Mishap>>>,
    pub pages: RefCell<BTreeMap<u64, Bytes>>,
    next: Cell<u64>,
    pub accounts: RefCell<Accounts>,
    /// Pages to free once the checkpoint being written is durable.
    pub doomed: RefCell<Vec<PageAddress>>,
    pub reads: Cell<usize>,
    pub written: Cell<u64>,
    /// How often each read yields before it completes.
    pub slow: Cell<usize>,
    /// History is written as at feature level 6.
    pub is_old: Cell<bool>,
    /// Pages when the last checkpoint became durable: what a pool knows after a crash.
    durable: RefCell<BTreeSet<u64>>,
}

impl Disk {
    /// A crash: a new process sees the same pages.
    pub fn reboot(&self, accounts: Accounts) -> Self {
        let disk = Self::default();
        let mut pages = self.pages.borrow().clone();
        pages.retain(|offset, _| self.durable.borrow().contains(offset));
        disk.pages.replace(pages);
        disk.durable.replace(self.durable.borrow().clone());
        disk.next.set(self.next.get());
        disk.accounts.replace(accounts);
        disk.slow.set(self.slow.get());
        disk.is_old.set(self.is_old.get());
        disk
    }

    /// Records the current pages as those of the durable checkpoint.
    pub fn remember(&self) {
        self.durable.replace(self.pages.borrow().keys().copied().collect());
    }

    /// Removes the pages that the now durable checkpoint no longer refers to.
    pub fn checkpointed(&self) {
        for at in self.doomed.take() {
            let page = self.pages.borrow_mut().remove(&at.offset);
            assert_eq!(page.map(|page| page.len()), Some(at.length as usize), "freed twice: {at}");
        }
    }
}

impl PageIo for Disk {
    fn append_page(&self, page: Bytes) -> Result<PageAddress, PageIoError> {
        let offset = self.next.get().max(4096);
        self.next.set(offset + page.len() as u64);
        self.written.set(self.written.get() + page.len() as u64);
        let length = page.len() as u32;
        self.pages.borrow_mut().insert(offset, page);
        Ok(PageAddress { offset, length })
    }

    fn stores_ends(&self) -> bool {
        !self.is_old.get()
    }

    async fn read_page(&self, at: PageAddress) -> Result<Bytes, PageIoError> {
        self.reads.set(self.reads.get() + 1);
        for _ in 0..self.slow.get() {
            turn().await;
        }
        let pages = self.pages.borrow();
        let page = pages.get(&at.offset).ok_or_else(|| PageIoError("overwritten".into()))?;
        let page = page.slice(..at.length as usize);
        match self.mishaps.borrow_mut().get_mut(&at.offset).and_then(Vec::pop) {
            None => Ok(page),
            Some(Mishap::Error) => Err(PageIoError("timed out".into())),
            Some(Mishap::FlippedBit) => {
                let mut wrong = page.to_vec();
                wrong[page.len() / 2] ^= 0x10;
                Ok(wrong.into())
            }
        }
    }
}

impl FreedSink for Disk {
    fn freed(&self, place: Place, count: u32) {
        for place in place.0..place.0 + u64::from(count) {
            let was = self.accounts.borrow_mut().live.remove(&place);
            assert!(was, "place {place} was freed twice, or never written");
        }
    }

    fn page_freed(&self, at: PageAddress) {
        self.doomed.borrow_mut().push(at);
    }
}
