//! Keeps the NVMe paths of attached volumes in line with their replicas and leases.
//!
//! Works from the caller's records, so paths that somebody else has made stay.

use std::collections::BTreeSet;

use ballast_api::v1 as api;
use tokio::runtime::Handle;

use super::super::{Attachment, Plan};
use super::{NvmeAttacher, Probes};
use crate::address::Address;
use crate::cluster::{Asking, Cluster, ClusterError};
use crate::error::AttachError;
use crate::host::{HostError, locked};
use crate::limits::UPKEEP_TIME;
use crate::servers;

/// Rounds of `UPKEEP_TIME` after which the cluster is asked about all volumes, which may have
/// gained a replica: a minute.
const NVME_WHOLE_ROUNDS: u64 = 12;

/// Where a volume is served by NVMe.
pub(crate) struct Servers {
    /// Of the replicas that answer and serve NVMe, the best first.
    pub(crate) addresses: Vec<Address>,
    /// How many paths the volume has when all nodes answer.
    pub(crate) replicas: usize,
}

impl NvmeAttacher {
    /// Asks the cluster, because the addresses that came with a lease can be months old.
    pub(crate) async fn servers(
        &self,
        asking: &Asking,
        plan: &Plan,
        nodes: &[api::Node],
    ) -> Result<Servers, AttachError> {
        let (volume, replicas) = asking.volume_now(&plan.attachment.volume_id).await?;
        if volume.leases.iter().all(|lease| lease.epoch != plan.epoch) {
            return Err(
                HostError::LeaseOver(format!("lease {} is not in force", plan.epoch)).into()
            );
        }
        let (host, instead) = (&self.host, &self.instead);
        let first = servers::first_node(&volume, plan.epoch);
        let addresses = servers::nvme_addresses(host, first, &replicas, nodes, instead);
        let has_replica =
            |node: &&api::Node| replicas.iter().any(|replica| replica.node == node.id);
        Ok(Servers { addresses, replicas: nodes.iter().filter(has_replica).count() })
    }

    /// Removes the volume's paths if its lease is over. Otherwise returns its servers, if the
    /// cluster names them.
    fn check_lease(
        &self,
        asking: &Asking,
        runtime: &Handle,
        plan: &Plan,
        nodes: &[api::Node],
    ) -> Option<Servers> {
        let refusal = match runtime.block_on(self.servers(asking, plan, nodes)) {
            Ok(servers) => return Some(servers),
            Err(refusal) => refusal,
        };
        let is_over = match &refusal {
            AttachError::Host(HostError::LeaseOver(_)) => true,
            // Another cluster would not know the volume either, while its own still serves it.
            // No path is open during a failover, but a deletion ends even the standbys.
            AttachError::Cluster(ClusterError::VolumeUnknown(_)) => {
                !self.has_live_path(&plan.attachment)
            }
            _ => false,
        };
        let volume = &plan.attachment.volume_id;
        if is_over {
            tracing::error!(
                volume, %refusal,
                "abandoning the device: every request fails from now on; detach the volume and \
                 attach it again"
            );
            self.abandon(&plan.attachment);
        } else {
            tracing::debug!(volume, %refusal, "cannot check the volume's NVMe paths");
        }
        None
    }
}

/// What one round of upkeep leaves to the next.
#[derive(Default)]
pub(super) struct Upkeep {
    rounds: u64,
    /// The subsystems that the cluster has answered about since it was last asked about all.
    checked: BTreeSet<String>,
}

impl Upkeep {
    /// Asks the cluster about the volumes with a dead or missing path, and now and then about all.
    pub(super) fn run_round(
        &mut self,
        nvme: &NvmeAttacher,
        cluster: &Cluster,
        runtime: &Handle,
        plans: &dyn Fn() -> Vec<Plan>,
    ) {
        let counts = nvme.count_paths();
        // Paths can't reconnect without the agent, also while the cluster does not answer.
        if let Some(agent) = nvme.agent.as_ref().filter(|_| !counts.is_empty())
            && let Err(why) = agent.start()
        {
            tracing::debug!(why, "NVMe paths get no TLS");
        }
        let asks_about_all = self.rounds.is_multiple_of(NVME_WHOLE_ROUNDS);
        self.rounds += 1;
        self.checked.retain(|subsystem| counts.contains_key(subsystem) && !asks_about_all);
        locked(&nvme.wanted).retain(|subsystem, _| counts.contains_key(subsystem));
        let mut plans = if counts.is_empty() { Vec::new() } else { plans() };
        plans.retain(|plan| {
            let export = &plan.attachment.export;
            let wanted =
                locked(&nvme.wanted).get(export).copied().filter(|_| self.checked.contains(export));
            let count = counts.get(export);
            count.is_some_and(|count| count.live < count.all || wanted != Some(count.all))
        });
        if plans.is_empty() {
            return;
        }
        let asking = || cluster.within(UPKEEP_TIME);
        let nodes = runtime.block_on(asking().nodes());
        let unasked = |refusal: &ClusterError| {
            tracing::warn!(%refusal, "cannot ask the cluster about NVMe paths; will retry");
        };
        let Ok(nodes) = nodes.inspect_err(unasked) else { return };
        // All leases first: pods hang until theirs is checked, and connecting can be slow.
        let check = |plan| Some((nvme.check_lease(&asking(), runtime, &plan, &nodes)?, plan));
        let in_force: Vec<_> = plans.into_iter().filter_map(check).collect();
        let mut probes = Probes::default();
        for (Servers { addresses, replicas }, plan) in in_force {
            let are_all = addresses.len() >= replicas;
            let attachment = Attachment { addresses, ..plan.attachment };
            nvme.repair(&attachment, are_all, &mut probes);
            locked(&nvme.wanted).insert(attachment.export.clone(), replicas);
            self.checked.insert(attachment.export);
        }
    }
}
