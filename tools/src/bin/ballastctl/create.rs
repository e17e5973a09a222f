//! `ballastctl volume create`: sends the request and waits until the volume is usable.
//!
//! Readiness comes only from the reported phase and health. On timeout, the nodes' last responses
//! explain what the volume is waiting for.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use ballast_api::v1::volume_source::Source;
use ballast_api::{Client, v1};
use ballast_block::key::DEFAULT_KEY;
use tonic::{Code, Status};

use crate::cli::CreateVolume;
use crate::once::{Kind, Once};
use crate::record::Created;
use crate::run::Failure;

/// Polling interval while a volume is being created.
const WAIT_STEP: Duration = Duration::from_millis(200);

/// How long to wait for a usable volume to be fully in sync.
const SETTLE_MAX: Duration = Duration::from_secs(1);

/// Creates the volume and, with `--wait`, waits until it is usable. `timeout` expires at
/// `deadline`.
pub async fn volume(
    client: &Client,
    create: &CreateVolume,
    timeout: Duration,
    deadline: Instant,
) -> Result<Created, Failure> {
    let CreateVolume { name, wait, .. } = create;
    let (request, once) = request(client, create).await?;
    let v1::CreateVolumeResponse { volume, existed } = loop {
        // A clone is an error until its source is cut, which `--wait` waits for too.
        let may_wait = *wait && request.source.is_some();
        match client.create_volume(request.clone()).await {
            Err(status)
                if may_wait
                    && status.code() == Code::Unavailable
                    && Instant::now() + SETTLE_MAX < deadline =>
            {
                tokio::time::sleep(WAIT_STEP).await;
            }
            answer => break answer.map_err(|status| once.explain(status))?,
        }
    };
    let created = volume.ok_or(Failure::AnswerIncomplete("volume"))?;
    let existed = once.judge(&created.id, existed)?;
    if !wait {
        return Ok(Created { volume: created.into(), existed });
    }
    if !is_awaited(&created) {
        return Ok(Created { volume: settled(client, created).await.into(), existed });
    }
    if io::stderr().is_terminal() {
        let _ = writeln!(io::stderr(), "volume {name:?} is created; waiting until it can be used");
    }
    let mut seen = Seen::default();
    let ready = watch(client, &created.id, &mut seen);
    let ready = tokio::time::timeout_at(deadline.into(), ready).await;
    let ready = ready.unwrap_or_else(|_| {
        let (name, missing) = (name.clone(), seen.missing());
        Err(Failure::NotReadyInTime { name, waited: timeout, missing })
    })?;
    Ok(Created { volume: settled(client, ready).await.into(), existed })
}

pub async fn request(
    client: &Client,
    create: &CreateVolume,
) -> Result<(v1::CreateVolumeRequest, Once), Status> {
    let CreateVolume { name, size, replicas, prefer, from_snapshot, from_volume, .. } = create;
    let source = from_snapshot.clone().map(Source::Snapshot);
    let source = source.or_else(|| from_volume.clone().map(Source::Volume));
    // On the wire 0 selects the default, which the user did not ask for.
    if *replicas == Some(0) {
        let message = format!("0 replicas for volume {name:?} are not valid: use 1, 3 or 5");
        return Err(Status::invalid_argument(message));
    }
    if *size == Some(0) && (source.is_some() || create.restore.source().is_some()) {
        return Err(Status::invalid_argument(format!(
            "a size of 0 for volume {name:?} is not valid: leave --size out for its source's size"
        )));
    }
    let key = create.key.as_deref().or(create.encrypted.then_some(DEFAULT_KEY));
    // Neither an empty volume nor a standby stands for the data of one moment.
    let is_copy = source.is_some() || create.restore.from_backup.is_some();
    let once = Once::begin(client, Kind::Volume, name, create.if_absent || !is_copy).await?;
    let request = v1::CreateVolumeRequest {
        request_id: once.request_id.clone(),
        encryption_key: key.unwrap_or_default().to_owned(),
        name: name.clone(),
        size_bytes: size.unwrap_or_default(),
        replicas: replicas.unwrap_or_default(),
        preferred_nodes: prefer.clone(),
        disks: create.disks.map_or_default(|disks| disks.to_string()),
        attributes: create.attributes.given(),
        claim: None,
        schedules: create.schedule.clone(),
        source: source.map(|source| v1::VolumeSource { source: Some(source) }),
    };
    Ok((request, once))
}

/// Waits briefly for the last replica. A majority makes a volume ready, so it would otherwise be
/// shown as degraded.
async fn settled(client: &Client, mut volume: v1::Volume) -> v1::Volume {
    let end = Instant::now() + SETTLE_MAX;
    while volume.health() == v1::VolumeHealth::Degraded && Instant::now() < end {
        tokio::time::sleep(WAIT_STEP).await;
        let request = v1::GetVolumeRequest { volume: volume.id.clone(), fresh: false };
        volume = client
            .get_volume(request)
            .await
            .ok()
            .and_then(|answer| answer.volume)
            .unwrap_or(volume);
    }
    volume
}

fn is_awaited(volume: &v1::Volume) -> bool {
    volume.phase() == v1::VolumePhase::Creating || volume.health() == v1::VolumeHealth::Unavailable
}

/// Polls a volume until it is ready, even while the cluster is unavailable.
async fn watch(client: &Client, volume: &str, seen: &mut Seen) -> Result<v1::Volume, Failure> {
    loop {
        let request = v1::GetVolumeRequest { volume: volume.to_owned(), fresh: false };
        match client.get_volume(request).await {
            Ok(answer) => {
                let volume = answer.volume.ok_or(Failure::AnswerIncomplete("volume"))?;
                if !is_awaited(&volume) {
                    return Ok(volume);
                }
                seen.is_copied = volume.flattening || volume.change.is_some();
                seen.replicas = Some(answer.replicas);
            }
            Err(status) if status.code() == Code::Unavailable => {
                seen.trouble = status.message().to_owned();
            }
            Err(status) => return Err(status.into()),
        }
        if let Ok(answer) = client.list_nodes(v1::ListNodesRequest {}).await {
            seen.nodes = answer.nodes.into_iter().map(|node| (node.id, node)).collect();
        }
        tokio::time::sleep(WAIT_STEP).await;
    }
}

/// The last known state of a volume that is not ready.
#[derive(Default)]
struct Seen {
    /// `None` until a poll succeeds.
    replicas: Option<Vec<v1::Replica>>,
    nodes: BTreeMap<u32, v1::Node>,
    /// The error of the last failed poll, if any.
    trouble: String,
    is_copied: bool,
}

impl Seen {
    /// What the volume waits for.
    fn missing(&self) -> String {
        let Some(replicas) = &self.replicas else {
            let trouble = if self.trouble.is_empty() { "no answer" } else { &self.trouble };
            return format!("what nobody could say ({trouble})");
        };
        if self.is_copied {
            return "a full copy, because it is to have more replicas than its source".to_owned();
        }
        let to_be_made =
            replicas.iter().filter(|replica| replica.state() == v1::ReplicaState::Creating);
        let places: Vec<String> = to_be_made.map(|replica| self.place(replica.node)).collect();
        match places.as_slice() {
            [] => "its replicas, which are made, to elect a leader".to_owned(),
            [one] => format!("its replica on {one}"),
            [first @ .., last] => format!("its replicas on {} and {last}", first.join(", ")),
        }
    }

    fn place(&self, id: u32) -> String {
        let Some(node) = self.nodes.get(&id) else { return format!("node {id}") };
        let down = node.liveness() == v1::NodeLiveness::Down;
        let state = if down { ", which does not answer" } else { "" };
        format!("node {id} ({}{state})", node.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: u32, state: v1::ReplicaState) -> v1::Replica {
        v1::Replica { node, state: state.into(), ..Default::default() }
    }

    #[test]
    fn the_timeout_message_names_the_missing_replicas() {
        use v1::ReplicaState::{Creating, Ready};
        let mut seen = Seen { trouble: "no node answered".to_owned(), ..Seen::default() };
        assert_eq!(seen.missing(), "what nobody could say (no node answered)");
        seen.replicas = Some(vec![replica(1, Ready), replica(2, Creating), replica(3, Creating)]);
        assert_eq!(seen.missing(), "its replicas on node 2 and node 3");
        let (name, liveness) = ("gamma".to_owned(), v1::NodeLiveness::Down.into());
        seen.nodes.insert(3, v1::Node { id: 3, name, liveness, ..Default::default() });
        seen.replicas = Some(vec![replica(1, Ready), replica(3, Creating)]);
        assert_eq!(seen.missing(), "its replica on node 3 (gamma, which does not answer)");
        seen.replicas = Some(vec![replica(1, Ready)]);
        assert_eq!(seen.missing(), "its replicas, which are made, to elect a leader");
    }
}
