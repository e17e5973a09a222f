//! `ballastctl volume set` and `volume move`.

use ballast_api::json::non_empty;
use ballast_api::v1;
use ballast_api::v1::change_replicas_request::Wish;
use ballast_block::attributes::parse_disks;
use clap::Args;

use super::attributes::Flags;
use super::text;
use crate::context::{Context, Found};
use crate::failure::{Failure, required};
use crate::wait::{POLL, Poll, SLOW_POLL, Wait, wait_until};

/// From this feature level on, every node verifies a volume before `ChangeReplicas` drops replicas.
const VERIFYING_LEVEL: u32 = 7;

const SET_HELP: &str = "\
Host I/O continues. New replicas are placed by zone, rack and free space. Before the replica
count is reduced, the volume is verified, so that the remaining replicas are intact. The replica
that the host writes through is kept. Omitted settings are kept, and a rejected command changes
nothing.

Examples:
  ballastctl volume set db --replicas 3 --wait
  ballastctl volume set db --disks nvme --iops 16000
  ballastctl volume set logs --throughput-per-tib 10MiB --throughput 600MiB
  ballastctl volume set db --iops unlimited";

const MOVE_HELP: &str = "\
Host I/O continues. The old replica is deleted only after the new replica has replaced it. The
volume's snapshots, and its clones on that node, move with the replica.

Examples:
  ballastctl volume move db --from node-a --to node-e --wait
  ballastctl volume move db --cancel";

#[derive(Debug, Args)]
#[command(after_help = SET_HELP)]
pub struct Set {
    /// Name or id
    pub volume: String,
    /// The new replica count: 1, 3 or 5
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u32>,
    /// Move the replicas to this disk class: nvme, ssd, hdd or `any`
    #[arg(long, value_name = "CLASS", value_parser = |text: &str| parse_disks(text).map(|_| text.to_owned()))]
    disks: Option<String>,
    /// For a clone: first raise its source volumes to the same replica count, and wait until they
    /// are done
    #[arg(long, conflicts_with_all = ["disks", "attributes"])]
    with_source: bool,
    /// Drop replicas without verifying the volume first
    #[arg(long, conflicts_with_all = ["disks", "attributes"])]
    no_verify: bool,
    /// Wait until the change is done, or has been blocked for --timeout
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    attributes: Flags,
}

#[derive(Debug, Args)]
#[command(after_help = MOVE_HELP)]
pub struct Move {
    /// Name or id
    pub volume: String,
    /// The node to move the replica from, by name or number. The node may be down
    #[arg(long, value_name = "NODE", required_unless_present_any = ["cancel", "skip_damaged"])]
    from: Option<String>,
    /// The node to move the replica to [default: the best node by zone, rack and free space]
    #[arg(long, value_name = "NODE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to: Option<String>,
    /// The pool to move the replica to, by its id in `pool list`. It may be another pool of the
    /// same node
    #[arg(long, value_name = "ID", conflicts_with = "to", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    to_pool: Option<String>,
    /// For a clone: move the source volume's replica, together with all of the source's clones on
    /// that node
    #[arg(long)]
    with_source: bool,
    /// Cancel the move or replica count change in progress, and keep the current replicas
    #[arg(long, conflicts_with_all = ["from", "to", "to_pool", "with_source"])]
    cancel: bool,
    /// Let the move in progress continue without the blocks that no replica can read
    #[arg(long, conflicts_with_all = ["from", "to", "to_pool", "with_source", "cancel"])]
    skip_damaged: bool,
    /// Wait until the move is done, or has been blocked for --timeout
    #[arg(long)]
    wait: bool,
}

impl Set {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let (attributes, disks) = (self.attributes.given(), self.disks.clone());
        if attributes.is_empty() && disks.is_none() {
            match self.replicas {
                // A count alone needs no planner, and is rejected at once if it can't begin.
                Some(count) => return Ok(show(cx, &self.set_count(cx, count).await?).await),
                None if self.wait => {}
                None => {
                    let message = "no change was requested. Give a flag such as --replicas or \
                                   --iops: see `ballastctl volume set --help`";
                    return Err(Failure::Usage(message.to_owned()));
                }
            }
        }
        let (volume, replicas) = (self.volume.clone(), self.replicas);
        let request = v1::ModifyVolumeRequest { volume, attributes, replicas, disks };
        let id = required(cx.client.modify_volume(request).await?.volume, "volume")?.id;
        let is_over = |volume: &v1::Volume| !self.wait || volume.goal.is_none();
        let seen = follow_goal(cx, &id, Until::end_if(self.wait), is_over).await?;
        Ok(cx.show_named(&seen.answer, || text::detail(&seen.volume, &seen.answer)).await)
    }

    async fn set_count(&self, cx: &Context, count: u32) -> Result<Found, Failure> {
        let before = Found::read(&cx.renewed(), &self.volume, true).await?.volume;
        let needs_verifying = matches!(count, 1 | 3) && count < before.replicas && !self.no_verify;
        // A node of release 0.2.0 drops replicas unverified, except for a goal.
        if needs_verifying && feature_level(cx).await? < VERIFYING_LEVEL {
            let (volume, replicas) = (before.id.clone(), Some(count));
            let request = v1::ModifyVolumeRequest { volume, replicas, ..Default::default() };
            cx.renewed().modify_volume(request).await?;
            return self.follow_count_goal(cx, &before.id, count).await;
        }
        let request = v1::ChangeReplicasRequest {
            volume: before.id.clone(),
            wish: Some(Wish::Count(count)),
            with_source: self.with_source,
            skip_verify: self.no_verify,
        };
        let mut begun = cx.renewed().change_replicas(request.clone()).await?;
        // A node of release 0.2.0 records no goal, and changes one source for each request.
        while !begun.as_goal && begun.volume_id != before.id {
            follow(cx, &begun, Until::Ended).await?;
            begun = cx.renewed().change_replicas(request.clone()).await?;
        }
        if begun.as_goal {
            return self.follow_count_goal(cx, &before.id, count).await;
        }
        if needs_verifying && begun.changing {
            let verified = watch(cx, &before.id, Until::Verified).await?.volume;
            if let Some(why) = non_empty(&verified.change_cancelled) {
                return Err(Failure::Failed(format!(
                    "cannot reduce the replicas of volume {:?}: {why}",
                    verified.name
                )));
            }
        }
        follow(cx, &begun, Until::end_if(self.wait)).await
    }

    /// Waits until the planner has begun the change to `count`, or with `--wait` has completed it.
    async fn follow_count_goal(
        &self,
        cx: &Context,
        id: &str,
        count: u32,
    ) -> Result<Found, Failure> {
        let has_begun = |volume: &v1::Volume| {
            volume.change.as_ref().is_some_and(|change| {
                change.replicas == count && change.stage() != v1::ChangeStage::Cancelled
            })
        };
        let is_over = |volume: &v1::Volume| {
            has_begun(volume) || volume.goal.is_none_or(|goal| goal.replicas != Some(count))
        };
        let until = if self.wait { Until::Ended } else { Until::Verified };
        let seen = follow_goal(cx, id, until, is_over).await?;
        if has_begun(&seen.volume) || seen.volume.replicas == count {
            return Ok(seen);
        }
        let why = non_empty(&seen.volume.change_cancelled);
        let of_goal = match seen.volume.goal.and_then(|goal| goal.replicas) {
            Some(other) => format!("its goal was changed to {other} replicas"),
            None => "its goal was cancelled".to_owned(),
        };
        Err(cancelled(&seen.volume, why.map_or(of_goal.as_str(), |why| why)))
    }
}

async fn feature_level(cx: &Context) -> Result<u32, Failure> {
    Ok(cx.renewed().cluster_level(v1::ClusterLevelRequest::default()).await?.level)
}

impl Move {
    pub async fn run(&self, cx: &Context) -> Result<String, Failure> {
        let after = match &self.from {
            Some(from) => self.begin(cx, from).await?,
            None if self.skip_damaged => {
                let begun = self.request(cx, Wish::SkipDamaged(true)).await?;
                if !begun.changing {
                    return Err(Failure::Failed(format!(
                        "no replica of volume {:?} is moving: start the move first, with --from",
                        self.volume
                    )));
                }
                follow(cx, &begun, Until::end_if(self.wait)).await?
            }
            None => self.cancel(cx).await?,
        };
        Ok(show(cx, &after).await)
    }

    async fn begin(&self, cx: &Context, from: &str) -> Result<Found, Failure> {
        let [to_node, to_pool] = [&self.to, &self.to_pool].map(|to| to.clone().unwrap_or_default());
        let places = v1::ReplicaMove { from_node: from.to_owned(), to_node, to_pool };
        let (begun, volume) = (self.request(cx, Wish::Move(places)).await?, &self.volume);
        // This is no error, because the command may be a repetition.
        if !begun.changing && self.to_pool.is_some() {
            eprintln!("nothing to move: that pool already has a replica of volume {volume}");
        } else if !begun.changing {
            eprintln!(
                "nothing to move: {from} has no replica of volume {volume}. Either the replica \
                 has already moved, or --from and --to are swapped"
            );
        }
        let after = follow(cx, &begun, Until::end_if(self.wait)).await?;
        if self.with_source && self.wait {
            Found::read(&cx.renewed(), volume, true).await
        } else {
            Ok(after)
        }
    }

    /// Also says what has become of the volume's goal, which the output does not show.
    async fn cancel(&self, cx: &Context) -> Result<Found, Failure> {
        let before = Found::read(&cx.renewed(), &self.volume, true).await?.volume;
        let begun = self.request(cx, Wish::Cancel(true)).await?;
        let after = watch(cx, &begun.volume_id, Until::end_if(self.wait)).await?;
        match (text::goal(&before), text::goal(&after.volume)) {
            (_, Some(goal)) => {
                eprintln!("the volume keeps its goal ({goal}): see `ballastctl plan`")
            }
            (Some(goal), None) => eprintln!("the volume's goal ({goal}) is cancelled"),
            (None, None) if before.change.is_none() => eprintln!("there was nothing to cancel"),
            (None, None) => {}
        }
        Ok(after)
    }

    async fn request(
        &self,
        cx: &Context,
        wish: Wish,
    ) -> Result<v1::ChangeReplicasResponse, Failure> {
        let request = v1::ChangeReplicasRequest {
            volume: self.volume.clone(),
            wish: Some(wish),
            with_source: self.with_source,
            skip_verify: false,
        };
        Ok(cx.renewed().change_replicas(request).await?)
    }
}

/// Says where the volume's replicas are, or how they are changing.
async fn show(cx: &Context, Found { volume, answer }: &Found) -> String {
    // A deleted source no longer has its name.
    let is_deleted = volume.phase() == v1::VolumePhase::Deleting;
    let name = if is_deleted { &volume.id } else { &volume.name };
    let mut nodes = Vec::from_iter(answer.replicas.iter().map(|replica| replica.node));
    nodes.sort_unstable();
    let text = || match &volume.change {
        Some(change) if change.blocked => {
            format!("volume {name} is {}, but {}\n", text::change(change), change.progress)
        }
        Some(change) => {
            let change = text::change(change);
            format!("volume {name} is {change}: see `ballastctl volume show {name}`\n")
        }
        None => format!("volume {name} is on {}\n", text::node_names(&nodes)),
    };
    cx.show_named(answer, text).await
}

/// How far a membership change must have come for a wait to end.
#[derive(Clone, Copy)]
enum Until {
    Begun,
    Verified,
    Ended,
}

impl Until {
    fn end_if(waits: bool) -> Self {
        if waits { Self::Ended } else { Self::Begun }
    }

    /// The volume's change, unless that has come far enough.
    fn awaited(self, volume: &v1::Volume) -> Option<&v1::ReplicaChange> {
        volume.change.as_ref().filter(|change| match self {
            Self::Begun => false,
            Self::Verified => change.stage() == v1::ChangeStage::Verifying,
            Self::Ended => true,
        })
    }
}

/// Waits for a volume's membership change. Only the time for which it is blocked is limited.
async fn watch(cx: &Context, id: &str, until: Until) -> Result<Found, Failure> {
    let mut first = Some(Found::read(&cx.renewed(), id, true).await?);
    wait_until(Wait::new(cx.options.timeout, POLL).through_outages(), async || {
        let seen = match first.take() {
            Some(first) => first,
            None => match Found::read(&cx.renewed(), id, false).await? {
                // The node that answers now may not have heard of the change yet.
                copy if until.awaited(&copy.volume).is_none() => {
                    Found::read(&cx.renewed(), id, true).await?
                }
                copy => copy,
            },
        };
        let Some(change) = until.awaited(&seen.volume) else { return Ok(Poll::Done(seen)) };
        if !change.blocked {
            return Ok(Poll::Advancing(change.progress.clone()));
        }
        let message = format!(
            "the membership change of volume {0:?} has been blocked for {1} s: {2}. The change \
             continues in the background. Until clones start to follow it, you can cancel it \
             with `ballastctl volume move {0} --cancel`",
            seen.volume.name,
            cx.options.timeout.as_secs(),
            change.progress
        );
        Ok(Poll::Stalled(change.progress.clone(), Failure::Unfinished(message)))
    })
    .await
}

/// Like [`watch`], and fails if the change that has `begun` is cancelled.
async fn follow(
    cx: &Context,
    begun: &v1::ChangeReplicasResponse,
    until: Until,
) -> Result<Found, Failure> {
    let after = watch(cx, &begun.volume_id, until).await?;
    match non_empty(&after.volume.change_cancelled) {
        Some(why) if begun.changing => Err(cancelled(&after.volume, why)),
        _ => Ok(after),
    }
}

fn cancelled(volume: &v1::Volume, why: &str) -> Failure {
    let name = &volume.name;
    Failure::Failed(format!(
        "the membership change of volume {name:?} was cancelled, and the replicas are unchanged: \
         {why}"
    ))
}

/// Watches each change that the planner begins for a volume's goal, until the wait `is_over`.
async fn follow_goal(
    cx: &Context,
    id: &str,
    until: Until,
    is_over: impl Fn(&v1::Volume) -> bool,
) -> Result<Found, Failure> {
    wait_until(Wait::new(cx.options.timeout, SLOW_POLL), async || {
        let seen = watch(cx, id, until).await?;
        if is_over(&seen.volume) {
            return Ok(Poll::Done(seen));
        }
        let request = v1::GetPlanRequest { volume: id.to_owned(), ..Default::default() };
        let moves = cx.renewed().get_plan(request).await?.moves;
        let blocked = moves.iter().filter(|planned| planned.blocked);
        let Some(blocked) = blocked.max_by_key(|planned| planned.reason == "goal") else {
            return Ok(Poll::Advancing(moves.first().map_or_default(|next| next.progress.clone())));
        };
        let message = format!(
            "the settings of volume {:?} are changed, but its replicas do not match them yet: \
             {}. The change continues in the background",
            seen.volume.name, blocked.progress
        );
        Ok(Poll::Stalled(blocked.progress.clone(), Failure::Unfinished(message)))
    })
    .await
}
