//! Snapshots and clones in a script. Each request must succeed within the default timeout.

use std::rc::Rc;

use ballast_block::NodeId;

use super::{PATIENCE_MS, Scene};
use crate::history::{History, Source, Taken};
use crate::host::islands::Layout;

impl Scene {
    /// The script's snapshots and clones. Node 1 must be up at the first call.
    pub fn history(&self) -> &Rc<History> {
        self.history.get_or_init(|| {
            let layout = Layout { unit: self.unit.get(), scattered: false };
            History::new(&self.ballast, &self.world, self.judge.oracle.clone(), layout)
        })
    }

    /// Waits for `waiting`, with the default timeout.
    pub async fn in_time<T>(&self, what: &str, waiting: impl Future<Output = T>) -> T {
        let outcome = tokio::select! {
            biased;
            outcome = waiting => outcome,
            () = self.world.sleep_ms(PATIENCE_MS) => panic!("not within {PATIENCE_MS} ms: {what}"),
        };
        if let Some(violation) = self.history().violation() {
            panic!("{violation}");
        }
        outcome
    }

    /// The current volume.
    pub fn source(&self) -> Rc<Source> {
        let mut volumes = self.history().volumes().into_iter();
        volumes.find(|it| it.index == self.volume()).expect("it is not deleted")
    }

    /// Selects a volume or a clone for new hosts and for queries about members and leaders.
    pub fn use_volume(&self, source: &Source) {
        self.volume.set(source.index as u64);
    }

    /// Takes a snapshot of the current volume.
    pub async fn snapshot(&self) -> Rc<Taken> {
        let source = self.source();
        let taken = self.in_time("a snapshot is made", self.history().snapshot(&source)).await;
        taken.expect("nothing stands against a snapshot")
    }

    /// Reads all of a snapshot through a node.
    pub async fn read_snapshot(&self, taken: &Rc<Taken>, through: NodeId) {
        self.in_time("a snapshot is read", self.history().read_whole(taken, Some(through))).await;
    }

    /// Reads all of a snapshot from the replica on that node, which can't pass the reads on.
    pub async fn read_replica(&self, taken: &Taken, id: NodeId) {
        self.in_time("a replica is read", self.history().read_replica(taken, id)).await;
    }

    /// Makes a clone of a snapshot, and selects it.
    pub async fn clone_of(&self, taken: &Rc<Taken>) -> Rc<Source> {
        let made = self.in_time("a clone is made", self.history().clone_snapshot(taken, 0)).await;
        let clone = made.expect("nothing stands against a clone");
        self.use_volume(&clone);
        clone
    }

    /// Begins to roll a snapshot's volume back to it.
    pub async fn roll_back(&self, taken: &Rc<Taken>) {
        let begun = self.in_time("a rollback begins", self.history().roll_back(taken)).await;
        begun.expect("nothing stands against a rollback");
    }

    /// Begins to flatten the current volume.
    pub async fn flatten(&self) {
        let begun = self.in_time("a flatten begins", self.history().flatten(&self.source())).await;
        begun.expect("nothing stands against a flatten");
    }

    pub async fn delete_snapshot(&self, taken: &Taken) {
        self.in_time("a snapshot is deleted", self.history().delete_snapshot(taken)).await;
    }

    /// Deletes a volume or a clone.
    pub async fn delete_volume(&self, source: &Source) {
        self.in_time("a volume is deleted", self.history().delete_volume(source)).await;
    }

    /// The indices of all volumes and clones that are not deleted.
    pub(super) fn living(&self) -> Vec<usize> {
        match self.history.get() {
            Some(history) => history.volumes().iter().map(|it| it.index).collect(),
            None => (0..self.ballast.volumes().len()).collect(),
        }
    }

    /// Checks that all replicas have the same snapshots and clones, and reads every snapshot.
    pub async fn audit(&self) {
        let Some(history) = self.history.get() else { return };
        if let Err(wrong) = history.audit(None, PATIENCE_MS).await {
            panic!("{wrong}");
        }
        for taken in history.snapshots() {
            self.read_snapshot(&taken, NodeId(1)).await;
        }
    }
}
