//! Salvage: reads the replicas of a pool without a node and without changing the pool.
//!
//! It runs a node's recovery code over a disk that keeps writes in memory, so both agree on which
//! log records count and which are torn. Where a node would abandon a damaged replica, salvage
//! continues with what is left. Never repairs, never talks to a peer.

use std::fmt::Display;
use std::path::Path;
use std::rc::Rc;

use ballast_env::Env;
use ballast_env::overlay::Overlay;

pub use crate::pool::open::LogEnd;
use crate::pool::shared::Shared;
use crate::pool::{OpenPoolError, open};
use crate::replica::Replica;
use crate::replica::core::ReplicaInner;
use crate::stream::{PoolInfo, identify};

/// A pool opened for salvage. Locked until it is dropped.
pub struct SalvagedPool {
    shared: Rc<Shared>,
    log_end: LogEnd,
}

impl SalvagedPool {
    /// Opens a pool of any cluster and node.
    ///
    /// # Errors
    /// [`OpenPoolError`]; of the kind `WouldBlock` inside when a node has it open.
    pub async fn open(env: &Env, path: &Path) -> Result<Self, OpenPoolError> {
        let expect = identify(env, path).await?;
        let env = env.with_disk(Overlay::new(env.clone()));
        let (shared, log_end) = open::salvage(env, path, expect).await?;
        Ok(Self { shared, log_end })
    }

    pub fn info(&self) -> &PoolInfo {
        self.shared.streams.info()
    }

    pub fn log_end(&self) -> LogEnd {
        self.log_end
    }

    /// All replicas on it, by id.
    pub fn replicas(&self) -> Vec<Replica> {
        self.shared.all().into_iter().map(|inner| Replica { inner }).collect()
    }
}

impl Drop for SalvagedPool {
    fn drop(&mut self) {
        self.shared.stop();
    }
}

impl ReplicaInner {
    /// When salvaging, records `problem` and continues. Otherwise returns it as an error.
    pub(crate) fn tolerate<P: Display>(&self, problem: P) -> Result<(), P> {
        if !self.shared.salvages {
            return Err(problem);
        }
        self.shared.tolerated.borrow_mut().push((self.descriptor.replica, problem.to_string()));
        Ok(())
    }
}
