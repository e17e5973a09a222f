//! `ballastctl volume create`: an empty volume, a clone, a restore or a standby.
//!
//! Readiness comes only from the reported phase and health. On timeout, the nodes' last responses
//! explain what the volume is waiting for.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use ballast_api::v1::volume_source::Source;
use ballast_api::{Client, v1};
use ballast_block::DiskClass;
use ballast_block::key::DEFAULT_KEY;
use clap::{ArgGroup, Args};
use tonic::{Code, Status};

use super::{attributes, standby, text};
use crate::amounts::parse_size;
use crate::commands::{job, schedule};
use crate::context::{Context, Found, get_volume};
use crate::failure::{Failure, required};
use crate::lookup::{Kind, Named};
use crate::once::{Once, request_id};
use crate::output::{existed_note, object};
use crate::wait::{POLL, Poll, Wait, wait_until};

/// How long to wait for a usable volume to be fully in sync.
const SETTLE_MAX: Duration = Duration::from_secs(1);

const HELP: &str = "\
A clone starts with the contents of its source, without copying any data. The clone's replicas
are on the same pools as the source's. You can delete the source, but its space remains in use
until its clones are deleted or flattened.

Examples:
  ballastctl volume create db --size 100GiB --wait
  ballastctl volume create db-again --from-snapshot db-monday --wait
  ballastctl volume create db-test --from-volume db --size 200GiB --replicas 1";

#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct Create {
    /// The volume's name: 1 to 63 characters from a-z, 0-9 and '-'
    name: String,
    /// The size, such as 512MiB or 1TiB. A clone has its source's size unless you give a larger one
    #[arg(
        long,
        value_parser = parse_size,
        allow_hyphen_values = true,
        required_unless_present_any = ["from_snapshot", "from_volume", "backups"]
    )]
    pub size: Option<u64>,
    /// The number of replicas, each on a different node: 1, 3 or 5. A clone with more replicas than
    /// its source is a full copy [default: 3; for a clone, the same as its source]
    #[arg(long)]
    pub replicas: Option<u32>,
    /// Clone this snapshot, given by name or id
    #[arg(long, value_name = "SNAPSHOT", conflicts_with = "from_volume")]
    from_snapshot: Option<String>,
    /// Clone the current contents of this volume, given by name or id
    #[arg(long, value_name = "VOLUME")]
    from_volume: Option<String>,
    #[command(flatten)]
    restore: Restore,
    /// Schedules to add the volume to
    #[arg(long, value_name = "NAME[,NAME...]", value_delimiter = ',')]
    schedule: Vec<String>,
    /// Nodes that should hold a replica if they have space, by name or number
    #[arg(long, value_name = "NODE[,NODE...]", value_delimiter = ',')]
    prefer: Vec<String>,
    /// The disk class for all replicas: nvme, ssd or hdd [default: any; for a clone, the same as
    /// its source]
    #[arg(long, value_name = "CLASS")]
    disks: Option<DiskClass>,
    /// Encrypt the volume with the key `default`. A clone of an encrypted source is always
    /// encrypted
    #[arg(long)]
    encrypted: bool,
    /// Encrypt the volume with this key
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// Succeed if an earlier command already created this clone or restore, regardless of the age
    /// of its data. This is the default for an empty volume or a standby
    #[arg(long)]
    if_absent: bool,
    /// Wait until the volume is ready for use
    #[arg(long)]
    pub wait: bool,
    #[command(flatten)]
    attributes: attributes::Flags,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("backups").conflicts_with_all(["from_snapshot", "from_volume"]))]
struct Restore {
    /// Restore this backup into the volume: REPOSITORY/NAME@latest, @NUMBER, or @TIME as in
    /// offsite/db@2026-12-01T02:00Z
    #[arg(long, value_name = "BACKUP", group = "backups")]
    from_backup: Option<String>,
    /// Create a standby, which applies each new backup of REPOSITORY/NAME until it is promoted
    #[arg(long, value_name = "BACKUPS", group = "backups", conflicts_with = "skip_damaged")]
    standby_of: Option<String>,
    /// Report the standby as behind when its data is older than this, such as 10m [default: 26h]
    #[arg(long, value_name = "TIME", value_parser = standby::parse_age, requires = "standby_of", conflicts_with = "from_backup")]
    max_age: Option<u64>,
    /// Write zeroes in place of blocks that are lost in the backup. With --wait, exit code 3 means
    /// that blocks were lost
    #[arg(long, requires = "from_backup")]
    skip_damaged: bool,
    /// Let the restore fill its pools to 98% instead of 85%, which leaves their other volumes
    /// little room
    #[arg(long, requires = "backups")]
    fill_pools: bool,
    /// Do not encrypt the volume, even though the backed-up volume was encrypted
    #[arg(long, requires = "backups", conflicts_with_all = ["encrypted", "key"])]
    plain: bool,
}

impl Restore {
    /// The backups that fill the volume, if any do.
    fn source(&self) -> Option<&str> {
        self.from_backup.as_deref().or(self.standby_of.as_deref())
    }
}

impl Create {
    pub fn subject(&self) -> Option<Named<'_>> {
        let volume = self.from_volume.as_deref().map(Named::Volume);
        volume.or(self.from_snapshot.as_deref().map(Named::Snapshot))
    }

    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        schedule::warn_of_missing(&cx.client, &self.schedule).await;
        let (request, once) = self.request(&cx.client).await?;
        if let Some(backup) = self.restore.source() {
            return self.restore(cx, backup, request, &once).await;
        }
        // A clone is an error until its source's snapshot is taken, which `--wait` waits for too.
        let retry_for = match self.wait && request.source.is_some() {
            true => cx.deadline.saturating_duration_since(Instant::now() + SETTLE_MAX),
            false => Duration::ZERO,
        };
        let answer = wait_until(Wait::new(retry_for, POLL).through_outages(), async || {
            let answer = cx.client.create_volume(request.clone()).await;
            Ok(Poll::Done(answer.map_err(|status| once.explain(status))?))
        })
        .await?;
        let mut volume = required(answer.volume, "volume")?;
        let existed = once.judge(&volume.id, answer.existed)?;
        for warning in &answer.warnings {
            // The volume exists even if the warning cannot be printed.
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
        if self.wait {
            if !is_usable(&volume) {
                volume = until_usable(cx, &self.name, &volume.id).await?;
            }
            settle(&cx.client, &mut volume).await;
        }
        Ok(show(cx, &volume, existed).await)
    }

    async fn request(&self, client: &Client) -> Result<(v1::CreateVolumeRequest, Once), Status> {
        let Self { name, size, replicas, prefer, from_snapshot, from_volume, .. } = self;
        let source = from_snapshot.clone().map(Source::Snapshot);
        let source = source.or_else(|| from_volume.clone().map(Source::Volume));
        // On the wire 0 selects the default, which the user did not ask for.
        if *replicas == Some(0) {
            let message = format!("volume {name:?} cannot have 0 replicas: use 1, 3 or 5");
            return Err(Status::invalid_argument(message));
        }
        if *size == Some(0) && (source.is_some() || self.restore.source().is_some()) {
            return Err(Status::invalid_argument(format!(
                "volume {name:?} cannot have a size of 0: omit --size to use the source's size"
            )));
        }
        let key = self.key.as_deref().or(self.encrypted.then_some(DEFAULT_KEY));
        // Neither an empty volume nor a standby stands for the data of one moment.
        let is_copy = source.is_some() || self.restore.from_backup.is_some();
        let once = Once::begin(client, Kind::Volume, name, self.if_absent || !is_copy).await?;
        let request = v1::CreateVolumeRequest {
            request_id: once.request_id.clone(),
            encryption_key: key.unwrap_or_default().to_owned(),
            name: name.clone(),
            size_bytes: size.unwrap_or_default(),
            replicas: replicas.unwrap_or_default(),
            preferred_nodes: prefer.clone(),
            disks: self.disks.map_or_default(|disks| disks.to_string()),
            attributes: self.attributes.given(),
            claim: None,
            schedules: self.schedule.clone(),
            source: source.map(|source| v1::VolumeSource { source: Some(source) }),
        };
        Ok((request, once))
    }

    async fn restore(
        &self,
        cx: &Context,
        backup: &str,
        volume: v1::CreateVolumeRequest,
        once: &Once,
    ) -> Result<String, Failure> {
        let request = v1::RestoreBackupRequest {
            request_id: request_id(),
            backup: backup.to_owned(),
            volume: Some(volume),
            skip_damaged: self.restore.skip_damaged,
            fill_pools: self.restore.fill_pools,
            plain: self.restore.plain,
            standby: self.restore.standby_of.is_some(),
            max_age_seconds: self.restore.max_age,
        };
        let answer =
            cx.client.restore_backup(request).await.map_err(|status| once.explain(status))?;
        let (mut volume, mut damage) = (required(answer.volume, "volume")?, None);
        let existed = once.judge(&volume.id, answer.existed)?;
        if let Some(job) = answer.job.filter(|_| self.wait) {
            let job = job::wait(cx, job).await?;
            let is_damaged = job.state() == v1::JobState::Damaged;
            damage = is_damaged.then(|| format!("{} ({})", job.problem, job.note));
            volume = get_volume(&cx.renewed(), &volume.id, true).await?;
        }
        // The count lags behind the writes, and would make the volume look empty.
        volume.used_bytes = None;
        job::with_damage(show(cx, &volume, existed).await, damage)
    }
}

async fn show(cx: &Context, volume: &v1::Volume, existed: bool) -> String {
    cx.show_named(&object!(volume, existed), || text::summary(volume) + existed_note(existed)).await
}

fn is_usable(volume: &v1::Volume) -> bool {
    volume.phase() != v1::VolumePhase::Creating && volume.health() != v1::VolumeHealth::Unavailable
}

/// Polls a new volume until the command's deadline, even while the cluster is unavailable.
async fn until_usable(cx: &Context, name: &str, id: &str) -> Result<v1::Volume, Failure> {
    if io::stderr().is_terminal() {
        let _ = writeln!(io::stderr(), "volume {name:?} is created; waiting until it can be used");
    }
    let mut seen = Seen::default();
    let time_left = cx.deadline.saturating_duration_since(Instant::now());
    wait_until(Wait::new(time_left, POLL), async || {
        if let Ok(polled) =
            tokio::time::timeout_at(cx.deadline.into(), seen.poll(&cx.client, id)).await
            && let Some(volume) = polled?
        {
            return Ok(Poll::Done(volume));
        }
        let message = format!(
            "volume {name:?} was created but is not ready after {} s: it waits for {}. See \
             `ballastctl status`. To keep waiting, repeat the command with --if-absent and a \
             longer --timeout",
            cx.options.timeout.as_secs(),
            seen.missing()
        );
        Ok(Poll::Stalled(String::new(), Failure::Unfinished(message)))
    })
    .await
}

/// Waits briefly for the last replica. A majority makes a volume ready, so the volume would
/// otherwise be shown as degraded.
async fn settle(client: &Client, volume: &mut v1::Volume) {
    let is_degraded = |volume: &v1::Volume| volume.health() == v1::VolumeHealth::Degraded;
    if !is_degraded(volume) {
        return;
    }
    // The volume is usable however this wait ends.
    let _ = wait_until(Wait::new(SETTLE_MAX, POLL).through_outages(), async || {
        *volume = get_volume(client, &volume.id, false).await?;
        Ok(if is_degraded(volume) { Poll::Lingering(String::new(), ()) } else { Poll::Done(()) })
    })
    .await;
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
    /// Returns the volume if it is usable.
    async fn poll(&mut self, client: &Client, id: &str) -> Result<Option<v1::Volume>, Failure> {
        match Found::read(client, id, false).await {
            Ok(Found { volume, .. }) if is_usable(&volume) => return Ok(Some(volume)),
            Ok(Found { volume, answer }) => {
                self.is_copied = volume.flattening || volume.change.is_some();
                self.replicas = Some(answer.replicas);
            }
            Err(Failure::Status(status)) if status.code() == Code::Unavailable => {
                self.trouble = status.message().to_owned();
            }
            Err(failure) => return Err(failure),
        }
        if let Ok(answer) = client.list_nodes(v1::ListNodesRequest {}).await {
            self.nodes = answer.nodes.into_iter().map(|node| (node.id, node)).collect();
        }
        Ok(None)
    }

    /// What the volume waits for.
    fn missing(&self) -> String {
        let Some(replicas) = &self.replicas else {
            let trouble = if self.trouble.is_empty() { "no answer" } else { &self.trouble };
            return format!("an unknown reason ({trouble})");
        };
        if self.is_copied {
            return "a full copy, which is needed because it has more replicas than its source"
                .to_owned();
        }
        let to_be_made =
            replicas.iter().filter(|replica| replica.state() == v1::ReplicaState::Creating);
        let places: Vec<String> = to_be_made.map(|replica| self.place(replica.node)).collect();
        match places.as_slice() {
            [] => "its replicas to elect a leader".to_owned(),
            [one] => format!("its replica on {one}"),
            [first @ .., last] => format!("its replicas on {} and {last}", first.join(", ")),
        }
    }

    fn place(&self, id: u32) -> String {
        let Some(node) = self.nodes.get(&id) else { return format!("node {id}") };
        let down = node.liveness() == v1::NodeLiveness::Down;
        let state = if down { ", which is unreachable" } else { "" };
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
        assert_eq!(seen.missing(), "an unknown reason (no node answered)");
        seen.replicas = Some(vec![replica(1, Ready), replica(2, Creating), replica(3, Creating)]);
        assert_eq!(seen.missing(), "its replicas on node 2 and node 3");
        let (name, liveness) = ("gamma".to_owned(), v1::NodeLiveness::Down.into());
        seen.nodes.insert(3, v1::Node { id: 3, name, liveness, ..Default::default() });
        seen.replicas = Some(vec![replica(1, Ready), replica(3, Creating)]);
        assert_eq!(seen.missing(), "its replica on node 3 (gamma, which is unreachable)");
        seen.replicas = Some(vec![replica(1, Ready)]);
        assert_eq!(seen.missing(), "its replicas to elect a leader");
    }
}
