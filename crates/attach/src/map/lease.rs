//! What a mapping asks of the cluster: its lease, and where the volume is served. Touches no
//! device.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ballast_api::v1 as api;
use ballast_secure::Certificates;
use tokio::task::JoinSet;
use tonic::Code;

use super::MapError;
use super::record::Record;
use crate::address::Address;
use crate::cluster::{Asking, Cluster, ClusterError};
use crate::host::HostError;
use crate::nbd::{Client, ConnectError};
use crate::servers;

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.chars().filter(|c| c.is_ascii_alphanumeric() || "-._".contains(*c)).collect()
}

/// A unique holder name for one mapping's lease. The cluster gives the same lease to all callers
/// with the same name, so the bare host name could share a lease with the CSI driver or with
/// another machine of that name.
pub(super) fn new_holder() -> Result<String, HostError> {
    let (path, mut drawn) = (Path::new("/dev/urandom"), [0; 4]);
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut drawn));
    read.map_err(HostError::file(path, "read"))?;
    Ok(format!("{}_map-{:08x}", host_name(), u32::from_le_bytes(drawn)))
}

/// Whether a mapping's lease is among a volume's.
pub(super) fn is_in_force(record: &Record, volume: &api::Volume) -> bool {
    volume
        .leases
        .iter()
        .any(|lease| lease.host == record.lease_host() && lease.epoch == record.epoch)
}

/// Rejects a lease conflict as the cluster would, but with advice that suits a mapping.
pub(super) fn refuse_leased(volume: &api::Volume, read_only: bool) -> Result<(), MapError> {
    let in_the_way = |lease: &&api::Lease| !read_only || lease.mode() != api::LeaseMode::Readers;
    let Some(lease) = volume.leases.iter().find(in_the_way) else { return Ok(()) };
    Err(MapError::Leased { volume: volume.name.clone(), holder: lease.host.clone() })
}

/// The epoch of the lease that `host` was given.
pub(super) fn given(volume: &api::Volume, host: &str, read_only: bool) -> Result<u64, MapError> {
    let lease =
        volume.leases.iter().find(|lease| lease.host == host && (read_only || !lease.read_only));
    let missing = || MapError::NotGiven { volume: volume.name.clone(), host: host.to_owned() };
    lease.map(|lease| lease.epoch).ok_or_else(missing)
}

/// Takes a mapping's lease and returns its epoch.
pub(super) async fn take(asking: &Asking, record: &Record) -> Result<u64, ClusterError> {
    let mode =
        if record.read_only { api::LeaseMode::Readers } else { api::LeaseMode::SingleNodeWriter };
    let request = api::AcquireLeaseRequest {
        volume: record.volume_id.clone(),
        host: record.holder.clone(),
        mode: mode.into(),
        read_only: record.read_only,
        for_own_device: true,
        ..Default::default()
    };
    loop {
        match asking.take_lease(request.clone()).await {
            Err(error) if error.is(Code::Aborted) && asking.pause().await => {}
            taken => {
                return Ok(taken?.0.lease.ok_or(ClusterError::AnswerIncomplete("lease"))?.epoch);
            }
        }
    }
}

/// Whether the cluster that answers is known not to be a mapping's.
pub(super) async fn is_foreign(asking: &Asking, record: &Record) -> Result<bool, ClusterError> {
    let Some(own) = &record.cluster_id else { return Ok(false) };
    Ok(asking.status().await?.cluster_id != *own)
}

/// Whether this node belongs to the mapping's cluster, so that its reply about the lease counts.
async fn has_a_say(
    asking: &Asking,
    endpoint: &String,
    record: &Record,
) -> Result<bool, ClusterError> {
    match asking.volume_now(&record.volume_id).await {
        Err(ClusterError::VolumeUnknown(_)) if record.cluster_id.is_none() => {
            Ok(record.endpoints.contains(endpoint))
        }
        Err(ClusterError::VolumeUnknown(_)) => Ok(!is_foreign(asking, record).await?),
        known => known.map(|_| true),
    }
}

/// Releases a mapping's lease, even one still being granted, through the recorded endpoints or
/// `others`. Checks each endpoint separately: a node of another cluster would report that there is
/// nothing to release.
pub(super) async fn give_back(
    record: &Record,
    others: &[String],
    own: Option<Arc<Certificates>>,
    time: Duration,
) -> Result<(), MapError> {
    if record.given_to.is_some() {
        return Ok(());
    }
    let own = own.or_else(|| record.own().inspect_err(super::warn).ok()?);
    let mut asked = JoinSet::new();
    for endpoint in record.endpoints.iter().chain(others).cloned().collect::<BTreeSet<_>>() {
        let (asking, record) =
            (Cluster::new(&[&endpoint], own.clone())?.within(time), record.clone());
        asked
            .spawn(async move { (has_a_say(&asking, &endpoint, &record).await, asking, endpoint) });
    }
    let (mut foreign, mut why) = (None, ClusterError::AnswerIncomplete("volume"));
    while let Some(answer) = asked.join_next().await {
        match answer.map_err(HostError::unexpected)? {
            (Ok(true), asking, _) => {
                match asking.end_leases(&record.volume_id, &record.holder).await {
                    Ok(_) => return Ok(()),
                    Err(error) => why = error,
                }
            }
            (Ok(false), _, endpoint) => foreign = Some(endpoint),
            (Err(error), ..) => why = error,
        }
    }
    let volume = record.volume.clone();
    Err(match foreign {
        Some(endpoint) => {
            MapError::OtherCluster { volume, endpoint, folder: record.folder.clone() }
        }
        None => MapError::LeaseStays { volume, why: why.into() },
    })
}

/// Where a volume is served, the best first.
pub(super) async fn addresses(
    asking: &Asking,
    volume: &api::Volume,
    epoch: u64,
    replicas: &[api::Replica],
) -> Result<Vec<Address>, MapError> {
    let nodes = asking.nodes().await?;
    let address = |node: &api::Node| servers::of_node(node, &nodes);
    let first = servers::first_node(volume, epoch);
    let mut ranked = servers::ranked(&host_name(), first, replicas, &nodes, address);
    let mut seen = BTreeSet::new();
    ranked.retain(|address| seen.insert(address.clone()));
    Ok(ranked)
}

/// How many of a mapping's servers this host reaches now. Warns of those that have another volume.
pub(super) async fn reached(record: &Record, own: Option<&Arc<Certificates>>) -> usize {
    let all = record.attachment().addresses.into_iter();
    let ask = |address| {
        let (export, volume_id) = (record.volume.clone(), Some(record.volume_id.clone()));
        let client = Client { own: own.cloned(), export, volume_id };
        async move {
            match client.identify(&address).await {
                // A server that refuses may not know a new volume yet.
                Ok(()) | Err(ConnectError::Refused { .. }) => true,
                Err(error @ ConnectError::OtherVolume { .. }) => {
                    super::warn(&error);
                    false
                }
                Err(error) => error.is_closed_door(),
            }
        }
    };
    let asked: JoinSet<bool> = all.map(ask).collect();
    asked.join_all().await.into_iter().filter(|lives| *lives).count()
}
