//! One use of a claimed volume by a host: attach, set the content state, make a file system, write.
//!
//! Follows the order of the CSI driver (`csi-shim/src/node/content.rs`): attach, set the content
//! under the same lease, then write. A session ends with its lease, but the host learns that only
//! from refusals and keeps retrying for a while.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use ballast_block::geometry::BLOCK_SIZE_U64;
use ballast_block::{BlockRange, Epoch};
use ballast_env::clock::Clock;
use ballast_node::content::Content;
use ballast_node::groups::ContentReply;
use futures_util::future::join_all;

use super::ask::Asking;
use super::{Claim, Instance, USED_BLOCKS};
use crate::coverage::Mark;
use crate::env::SimEnv;
use crate::host::nbd::{Command, NbdClient, NbdError};
use crate::oracle::{Author, Outcome, stamp};
use crate::rng::Rng;

/// The writes that make a file system, as (first block, count).
const MADE: [(u64, u32); 5] = [(0, 1), (1, 3), (8, 4), (16, 1), (20, 4)];
/// Connect timeout.
const CONNECT_MS: u64 = 3_000;
const FS_TYPE: &str = "ext4";

/// What a host does with a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Use {
    /// Makes a file system if permitted, or uses the existing one.
    FileSystem,
    /// Declares the volume a raw device and uses it.
    Raw,
    /// Uses the volume without setting its content.
    Silent,
}

type Link = (Rc<NbdClient>, u64);

/// A session of a host.
pub(super) struct Session<'a> {
    claim: &'a Claim,
    rng: &'a Rng,
    env: &'a SimEnv,
    instance: Rc<Instance>,
    /// The epoch of its lease, if it has one.
    epoch: Option<Epoch>,
    /// How long the host waits for a reply before it drops the connection.
    patience: Duration,
    link: RefCell<Option<Link>>,
    /// Connection attempts left.
    tries: Cell<u64>,
}

impl<'a> Session<'a> {
    pub(super) fn new(
        claim: &'a Claim,
        rng: &'a Rng,
        env: &'a SimEnv,
        instance: Rc<Instance>,
        epoch: Option<Epoch>,
    ) -> Self {
        let patience = Duration::from_millis(*rng.pick(&[100, 3_000, 15_000]));
        let tries = Cell::new(*rng.pick(&[2, 8, 30]));
        Self { claim, rng, env, instance, epoch, patience, link: RefCell::default(), tries }
    }

    /// Runs the session until it completes or fails.
    pub(super) async fn run(&self, what: Use) {
        if self.connected().await.is_none() {
            return;
        }
        let may_use = match what {
            Use::FileSystem => self.make_file_system().await,
            // A refusal is fine: it means a file system exists, which is never formatted either.
            Use::Raw => self.set_content(Content::Raw).await.is_some(),
            Use::Silent => true,
        };
        if may_use {
            self.use_it().await;
        }
    }

    /// Returns whether the volume ends up with a file system that this host may use.
    async fn make_file_system(&self) -> bool {
        let fs_type = || FS_TYPE.to_owned();
        let Some(answer) = self.set_content(Content::Formatting(fs_type())).await else {
            return false;
        };
        if answer.refused {
            return answer.content == Content::Filesystem(fs_type());
        }
        if self.rng.chance(300_000) {
            // The host is switched off.
            return false;
        }
        // After an interrupted format, the volume cannot be assumed to hold zeroes.
        let all = BlockRange::new(0, USED_BLOCKS as u32);
        if answer.ever_written && !self.make(all, true).await {
            return false;
        }
        for (start, count) in MADE {
            self.pause(60).await;
            if self.rng.chance(60_000) || !self.make(BlockRange::new(start, count), false).await {
                return false;
            }
        }
        let made = self.set_content(Content::Filesystem(fs_type())).await;
        made.is_some_and(|answer| !answer.refused)
    }

    /// Writes one part of the file system, retrying until a reply comes. Returns whether it
    /// succeeded.
    async fn make(&self, range: BlockRange, zeroes: bool) -> bool {
        while let Some(link) = self.connected().await {
            match self.write(&link, range, zeroes, true).await {
                Outcome::Done => return true,
                Outcome::Refused => return false,
                Outcome::Unknown => {}
            }
        }
        false
    }

    async fn use_it(&self) {
        let mut left = self.rng.between(1, 12);
        while left > 0 && !self.claim.is_stopping() {
            let Some(link) = self.connected().await else { return };
            let at_once = self.rng.between(1, 3).min(left);
            left -= at_once;
            join_all((0..at_once).map(|_| self.one_request(&link))).await;
            self.pause(80).await;
        }
    }

    async fn one_request(&self, link: &Link) {
        let count = self.rng.between(1, 4);
        let range = BlockRange::new(self.rng.below(USED_BLOCKS - count + 1), count as u32);
        if self.rng.chance(400_000) {
            self.read(link, range).await;
        } else {
            self.write(link, range, self.rng.chance(100_000), false).await;
        }
    }

    /// Sets the volume's content, with retries. Returns `None` if the lease is gone or no node
    /// replies.
    async fn set_content(&self, content: Content) -> Option<ContentReply> {
        for _ in 0..4 {
            let asked = self.instance.oracle.formatting_asked();
            let patience_ms = *self.rng.pick(&[30, 1_000, 6_000]);
            let asking = Asking { env: self.env, rng: self.rng, patience_ms };
            let said =
                self.claim.set_content(&asking, &self.instance, content.clone(), self.epoch).await;
            self.claim.world.note(format!(
                "{} epoch-{}: {content:?}: {said:?}",
                self.instance.number,
                Epoch::encode(self.epoch)
            ));
            match said {
                Some(Ok(answer)) => {
                    let formats = matches!(content, Content::Formatting(_));
                    let coverage = self.claim.world.coverage();
                    coverage.mark_if(formats && answer.refused, Mark::FormatRefused);
                    if formats && !answer.refused {
                        let oracle = &self.instance.oracle;
                        let blank = !answer.ever_written;
                        let granted = oracle.formatting_granted(self.instance.number, asked, blank);
                        self.claim.judge(granted);
                    }
                    return Some(answer);
                }
                Some(Err(_)) => return None,
                None if self.claim.is_stopping() => return None,
                None => self.pause(300).await,
            }
        }
        None
    }

    async fn write(&self, link: &Link, range: BlockRange, zeroes: bool, formats: bool) -> Outcome {
        let (oracle, volume) = (&self.instance.oracle, self.instance.number);
        let author = Author { attachment: link.1, epoch: Epoch::encode(self.epoch), formats };
        let id = oracle.write_begins_by(author, volume, range, zeroes);
        self.claim
            .world
            .note(format!("{volume} epoch-{} {id:?} begins {range}", Epoch::encode(self.epoch)));
        let (offset, length) = (range.start * BLOCK_SIZE_U64, range.bytes() as u32);
        let command = if zeroes {
            Command::Trim { offset, length }
        } else {
            let blocks = range.start..range.end();
            let data = blocks.flat_map(|block| stamp::stamp(volume, block, id)).collect();
            Command::Write { offset, data }
        };
        let outcome = match self.request(link, command).await {
            Ok(_) => Outcome::Done,
            Err(error) if error.is_refusal() => Outcome::Refused,
            Err(_) => Outcome::Unknown,
        };
        self.claim
            .world
            .note(format!("{volume} epoch-{} {id:?} ends {outcome:?}", Epoch::encode(self.epoch)));
        self.claim.world.coverage().mark_if(oracle.is_fenced(id), Mark::FencedWrite);
        self.claim.judge(oracle.write_ends(id, outcome));
        outcome
    }

    async fn read(&self, link: &Link, range: BlockRange) {
        let (oracle, volume) = (&self.instance.oracle, self.instance.number);
        let read = oracle.read_begins(volume, range);
        let (offset, length) = (range.start * BLOCK_SIZE_U64, range.bytes() as u32);
        if let Ok(bytes) = self.request(link, Command::Read { offset, length }).await {
            self.claim.judge(oracle.read_ends(read, &bytes));
        }
    }

    /// Runs one command. Drops the connection on a timeout or on any error but a refusal.
    async fn request(&self, link: &Link, command: Command) -> Result<Vec<u8>, NbdError> {
        let outcome = tokio::select! {
            biased;
            outcome = link.0.run(command) => outcome,
            () = self.env.sleep(self.patience) => Err(NbdError::Lost),
        };
        if outcome.as_ref().is_err_and(|error| !error.is_refusal()) {
            let mut current = self.link.borrow_mut();
            current.take_if(|current| Rc::ptr_eq(&current.0, &link.0));
        }
        outcome
    }

    /// Returns the connection, reconnecting under the same lease if needed. A session without a
    /// lease never reconnects, because another host may have used the volume meanwhile.
    async fn connected(&self) -> Option<Link> {
        let current = self.link.borrow().clone();
        if let Some(link) = current.filter(|link| !link.0.is_lost()) {
            return Some(link);
        }
        self.link.take();
        while self.tries.get() > 0 && !self.claim.is_stopping() {
            self.tries.set(self.tries.get() - 1);
            let link = self.connect().await;
            if link.is_some() {
                if self.epoch.is_none() {
                    self.tries.set(0);
                }
                self.link.replace(link.clone());
                return link;
            }
            self.pause(500).await;
        }
        None
    }

    async fn connect(&self) -> Option<Link> {
        let nodes = self.claim.ballast.any_node(self.rng);
        let target = self.claim.ballast.nbd_address(nodes);
        let (name, structured) = (self.claim.name(), self.rng.chance(500_000));
        let leased = self.epoch.is_some();
        let export =
            if leased { format!("{name}@lease={}", Epoch::encode(self.epoch)) } else { name };
        if !leased && !self.claim.is_open(&self.instance) {
            return None;
        }
        let began = self.instance.oracle.attach_begins();
        let made = tokio::select! {
            biased;
            made = NbdClient::connect(self.env, &target, &export, structured) => made,
            () = self.env.sleep(Duration::from_millis(CONNECT_MS)) => return None,
        };
        let client = made.ok()?;
        // Without a lease only the name identifies the volume, and a lagging node may serve another
        // instance.
        let is_other = client.size() != self.instance.bytes || !self.claim.is_open(&self.instance);
        if !leased && is_other {
            return None;
        }
        self.claim
            .world
            .note(format!("{export} of {} connected to {target}", self.instance.number));
        Some((Rc::new(client), self.instance.oracle.attached(self.instance.number, began)))
    }

    async fn pause(&self, ms_max: u64) {
        self.env.sleep(Duration::from_millis(self.rng.between(1, ms_max))).await;
    }
}
