//! What a mapping asks of the cluster: its lease, and where the volume is served. Touches no device.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::Path;
use std::time::{Duration, Instant};

use ballast_api::{Client, v1 as api};
use tokio::task::JoinSet;
use tonic::Code;

use super::MapError;
use super::record::Record;
use crate::cluster::{Asking, Cluster};
use crate::context::Address;
use crate::controller::publish::{end_leases, take_lease};
use crate::error::Refusal;
use crate::host::HostError;
use crate::limits::ASIDE_TIME;
use crate::link::nbd;
use crate::servers;

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.chars().filter(|c| c.is_ascii_alphanumeric() || "-._".contains(*c)).collect()
}

/// A name for the host of one mapping's lease. The cluster gives the same lease to all who ask under one name: under
/// the bare host name that would be the CSI driver's, or that of another machine which is called the same.
pub(super) fn new_holder() -> Result<String, HostError> {
    let (path, mut drawn) = (Path::new("/dev/urandom"), [0; 4]);
    let read = std::fs::File::open(path).and_then(|mut file| file.read_exact(&mut drawn));
    read.map_err(HostError::file(path, "read"))?;
    Ok(format!("{}_map-{:08x}", host_name(), u32::from_le_bytes(drawn)))
}

/// Whether a mapping's lease is among a volume's.
pub(super) fn is_in_force(record: &Record, volume: &api::Volume) -> bool {
    volume.leases.iter().any(|lease| lease.host == record.holder && lease.epoch == record.epoch)
}

/// Refuses what the cluster would, with a remedy that fits a mapping.
pub(super) fn refuse_leased(volume: &api::Volume, read_only: bool) -> Result<(), MapError> {
    let in_the_way = |lease: &&api::Lease| !read_only || lease.mode() != api::LeaseMode::Readers;
    let Some(lease) = volume.leases.iter().find(in_the_way) else { return Ok(()) };
    Err(MapError::Leased { volume: volume.name.clone(), holder: lease.host.clone() })
}

/// Takes a mapping's lease and returns its epoch.
pub(super) async fn take(asking: &Asking, record: &Record) -> Result<u64, Refusal> {
    let mode =
        if record.read_only { api::LeaseMode::Readers } else { api::LeaseMode::SingleNodeWriter };
    let request = api::AcquireLeaseRequest {
        volume: record.volume_id.clone(),
        host: record.holder.clone(),
        mode: mode.into(),
        read_only: record.read_only,
        ..Default::default()
    };
    loop {
        match take_lease(asking, request.clone()).await {
            Err(refusal) if refusal.code() == Code::Aborted && asking.pause().await => {}
            taken => return Ok(taken?.0.lease.ok_or(Refusal::AnswerIncomplete("lease"))?.epoch),
        }
    }
}

/// Gives a mapping's lease back, also one that is still being granted. The nodes that it was taken from are asked
/// before these others: another cluster would say that there is nothing to give back.
pub(super) async fn give_back(
    record: &Record,
    others: &[String],
    time: Duration,
) -> Result<(), MapError> {
    let others = others.iter().filter(|other| !record.endpoints.contains(other));
    let endpoints: Vec<&String> = record.endpoints.iter().chain(others).collect();
    let asking = Cluster::new(&endpoints)?.within(time);
    let ended = end_leases(&asking, &record.volume_id, &record.holder).await;
    ended.map_err(|why| MapError::LeaseStays { volume: record.volume.clone(), why: why.into() })
}

/// Where a volume is served, the best first. Each endpoint is asked, since a node tells only its own address.
pub(super) async fn addresses(
    asking: &Asking,
    endpoints: &[String],
    volume: &api::Volume,
    replicas: &[api::Replica],
) -> Result<Vec<Address>, MapError> {
    let list = |client: Client| async move { client.list_nodes(api::ListNodesRequest {}).await };
    let mut asked = JoinSet::new();
    for endpoint in endpoints {
        asked.spawn(list(Client::new([endpoint])?.with_deadline(Instant::now() + ASIDE_TIME)));
    }
    let mut nodes = asking.ask(list).await?.nodes;
    for told in asked.join_all().await.into_iter().flatten().flat_map(|answer| answer.nodes) {
        if let Some(node) = nodes.iter_mut().find(|node| node.id == told.id) {
            node.nbd_addresses.extend(told.nbd_addresses);
        }
    }
    let address = |node: &api::Node| servers::of_node(node, &nodes);
    let mut ranked = servers::ranked(&host_name(), volume.leader_node, replicas, &nodes, address);
    let mut seen = BTreeSet::new();
    ranked.retain(|address| seen.insert(address.clone()));
    Ok(ranked)
}

/// How many of a mapping's servers this host reaches now.
pub(super) async fn reached(record: &Record) -> usize {
    let all = record.attachment().addresses.into_iter();
    let asked: JoinSet<bool> = all.map(|it| async move { nbd::lives(&it).await }).collect();
    asked.join_all().await.into_iter().filter(|lives| *lives).count()
}
