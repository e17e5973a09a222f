//! Routes the reads under a lease for readers to any replica (docs/decisions/0041-many-readers.md).
//!
//! The replica gives what the volume holds while the lease is in force. At the same time the leader
//! is asked whether it still is (hazard **stale-reader**). If either fails, the read goes to the
//! leader like any other.

use std::cell::Cell;

use ballast_block::{ByteRange, Epoch, NodeShard};
use ballast_cluster::readers;
use ballast_env::clock::{Instant, timeout};
use ballast_env::planted::PlantedBug;
use ballast_volume::operation::{Operation, OperationReply};
use futures_util::future::join;
use tokio::sync::{Mutex, oneshot};

use super::VolumeClient;
use super::part::ATTEMPT_MAX;
use crate::hosts::operate;

/// A replica that has not answered is left alone for so many times as long as that has taken.
const REST_FACTOR: u32 = 10;

#[derive(Default)]
pub(super) struct Reader {
    /// Held while the leader is asked. It has the number of the last question that has ended, and
    /// whether the answer was yes.
    answered: Mutex<(u64, bool)>,
    asked: Cell<u64>,
    rests_until: Cell<Instant>,
}

impl VolumeClient {
    /// The replica to read from, and the lease that allows it. `None` if the leader must answer.
    pub(super) fn replica_to_read(&self) -> Option<(NodeShard, Epoch)> {
        let epoch = self.epoch.filter(|_| self.read_only)?;
        let state = self.hosts.cluster.state();
        let volume = state.volume_of_group(self.part.group_id)?;
        let place = readers::replica_under(&state, volume, epoch, Some(self.hosts.config.node))?;
        (self.hosts.env.now() >= self.reader.rests_until.get()).then_some((place, epoch))
    }

    /// `None` if the leader must answer after all.
    pub(super) async fn read_at(
        &self,
        (place, epoch): (NodeShard, Epoch),
        range: ByteRange,
    ) -> Option<OperationReply> {
        let read = self.ask_replica(place, epoch, range);
        let (is_in_force, reply) = join(self.confirm_lease(), read).await;
        reply.filter(|_| is_in_force)
    }

    async fn ask_replica(
        &self,
        place: NodeShard,
        epoch: Epoch,
        range: ByteRange,
    ) -> Option<OperationReply> {
        let (env, start) = (&self.hosts.env, self.hosts.env.now());
        let reply = if place == self.hosts.groups.place() {
            // A task of its own: the host does not wait for a disk that hangs, and no repair is
            // dropped half-way.
            let (hosts, group_id, (tell, told)) =
                (self.hosts.clone(), self.part.group_id, oneshot::channel());
            env.spawn(async move { _ = tell.send(hosts.read_here(group_id, epoch, range).await) });
            timeout(env, ATTEMPT_MAX, told).await.and_then(|told| told.ok()?.ok())
        } else {
            let message = operate::encode_reader(epoch, range);
            self.part.forward(place, &Operation::Read(range), message, Vec::new()).await.ok()
        };
        if reply.is_none() {
            let until = env.now().after(env.now().since(start).min(ATTEMPT_MAX) * REST_FACTOR);
            self.reader.rests_until.set(until.max(self.reader.rests_until.get()));
        }
        reply
    }

    /// Whether the leader has the lease in force at some time after this call. The reads that
    /// arrive while one question is under way share the next.
    async fn confirm_lease(&self) -> bool {
        let (env, reader) = (&self.hosts.env, &self.reader);
        if env.is_planted(PlantedBug::LeaderNotAsked) {
            return true;
        }
        let joins =
            env.is_planted(PlantedBug::ReadJoinsEarlierCall) && reader.answered.try_lock().is_err();
        let needed = reader.asked.get() + u64::from(!joins);
        let mut answered = reader.answered.lock().await;
        if answered.0 < needed {
            reader.asked.set(reader.asked.get() + 1);
            self.part
                .ask_about_lease(|is_in_force| *answered = (reader.asked.get(), is_in_force))
                .await;
        }
        answered.1
    }
}
