//! What an action will do, in words, before it is confirmed.
//!
//! The sentences here only describe an action. Whether the cluster would reject it, and how long
//! the trash would keep a volume, comes from the call `Preview`.

use ballast_api::v1::change_replicas_request::Wish;
use ballast_api::v1::preview_request::Request;
use ballast_api::{Client, v1};
use ballast_block::key::DEFAULT_KEY;
use ballast_block::show::{show_seconds, show_size};
use ballast_tools::time::show_time;

use super::actions::Asked;
use super::limits::OVERVIEW_ROWS_MAX;
use super::query::Query;
use super::survey::Survey;
use crate::amounts::parse_size;
use crate::commands::volume::text;
use crate::failure::Failure;

const NO_PREVIEW: &str = "No preview is available, so the cluster may refuse this.";

#[derive(Default)]
pub struct Plan {
    pub steps: Vec<String>,
    pub warnings: Vec<String>,
    /// The planner's own word.
    pub moves: Option<v1::GetPlanResponse>,
    /// The name that must be typed, because data is destroyed.
    pub to_type: Option<String>,
}

impl Plan {
    /// What must be the same when it is confirmed. Other plans have figures that change.
    pub fn terms(&self) -> Vec<String> {
        let all = self.steps.iter().chain(&self.warnings);
        all.filter(|_| self.to_type.is_some()).cloned().collect()
    }

    fn of(steps: impl IntoIterator<Item = String>) -> Self {
        Self { steps: steps.into_iter().collect(), ..Self::default() }
    }

    /// One that destroys data of this volume.
    fn destructive(volume: &v1::Volume, steps: impl IntoIterator<Item = String>) -> Self {
        Self { to_type: Some(volume.name.clone()), ..Self::of(steps) }
    }
}

pub async fn plan(client: &Client, survey: &Survey, asked: &Asked<'_>) -> Result<Plan, Failure> {
    let Asked { action, subject, form } = asked;
    let (new, of) = (form.get("name"), subject.name().unwrap_or_default());
    let preview = match request(asked) {
        None => Ok(v1::PreviewResponse::default()),
        request => client.preview(v1::PreviewRequest { request }).await,
    };
    let deletion = preview.as_ref().ok().and_then(|preview| preview.deleted.as_ref());
    let mut plan = match (action.key, &subject.volume, &subject.snapshot) {
        ("delete", Some(volume), _) => delete(volume, deletion),
        ("roll-back", Some(volume), Some(snapshot)) => roll_back(volume, snapshot),
        ("clone" | "clone-snapshot", ..) => Plan::of([
            format!("Volume {new} is made with what {of} holds. Nothing is copied."),
            format!(
                "It is on the same pools, and keeps the space of {of} in use until it is deleted \
                 or flattened."
            ),
        ]),
        ("restore", ..) => Plan::of([
            format!("Volume {new} is made, and a job fills it from {of}."),
            "It can be used when that job is done. No other volume changes.".to_owned(),
        ]),
        ("create", ..) => create(survey, form),
        (key, Some(volume), _) => of_volume(key, volume, form),
        (key, None, _) => of_node(client, key, of, form).await?,
    };
    if survey.volume(new).is_some_and(|volume| volume.phase() != v1::VolumePhase::Deleting)
        && action.key != "snapshot"
    {
        let warnings = vec![format!("There is a volume {new} already, so none is made.")];
        plan = Plan { warnings, ..Plan::default() };
    }
    match preview {
        Ok(preview) if preview.error.is_empty() => {}
        Ok(preview) => {
            plan.warnings.push(format!("The cluster would refuse this: {}", preview.error))
        }
        Err(_) => plan.warnings.push(NO_PREVIEW.to_owned()),
    }
    plan.warnings.extend(warnings(asked));
    Ok(plan)
}

/// The request that an action's command sends, if the cluster can preview it.
fn request(Asked { action, subject, form }: &Asked<'_>) -> Option<Request> {
    let volume = subject.volume.as_ref().map_or_default(|volume| volume.id.clone());
    Some(match action.key {
        "create" => Request::CreateVolume(v1::CreateVolumeRequest {
            name: form.get("name").to_owned(),
            size_bytes: size(form),
            replicas: replica_count(form),
            encryption_key: if form.get("encrypted").is_empty() { "" } else { DEFAULT_KEY }
                .to_owned(),
            ..Default::default()
        }),
        "delete" => Request::DeleteVolume(v1::DeleteVolumeRequest { volume }),
        "grow" => Request::ResizeVolume(v1::ResizeVolumeRequest { volume, size_bytes: size(form) }),
        "roll-back" => Request::RollbackVolume(v1::RollbackVolumeRequest {
            volume,
            snapshot: subject.snapshot.as_ref()?.id.clone(),
            ..Default::default()
        }),
        "replicas" => Request::ChangeReplicas(v1::ChangeReplicasRequest {
            volume,
            wish: Some(Wish::Count(replica_count(form))),
            ..Default::default()
        }),
        _ => return None,
    })
}

/// What holds for several actions.
fn warnings(Asked { action, subject, form }: &Asked<'_>) -> Vec<String> {
    let (volume, is_among) = (subject.volume.as_ref(), |keys: &[&str]| keys.contains(&action.key));
    let claim = volume.and_then(v1::Volume::claim_name);
    let claim = claim.filter(|_| is_among(&["grow", "limits", "replicas", "delete"]));
    let is_unavailable = |volume: &v1::Volume| volume.health() == v1::VolumeHealth::Unavailable;
    let all = [
        (subject.has_unleased_writer && is_among(&["delete", "roll-back"]))
            .then(|| "A host without a lease has it open for writing. Stop that first.".to_owned()),
        claim.map(|claim| {
            format!(
                "It belongs to the claim {claim}, and Kubernetes does not learn of this. Change the \
                 claim instead, if it still exists."
            )
        }),
        volume.filter(|volume| is_unavailable(volume) && action.key != "delete").map(|_| {
            "It is unavailable. What needs its data happens only when it is back.".to_owned()
        }),
        (replica_count(form) == 1).then(|| {
            "With one replica, the loss of one disk is the loss of the volume.".to_owned()
        }),
        (!form.get("encrypted").is_empty()).then(|| {
            "Without its key it is lost. Keep a copy of the key: see docs/guide/security.md."
                .to_owned()
        }),
    ];
    all.into_iter().flatten().collect()
}

/// The command line has been parsed by now.
fn size(form: &Query) -> u64 {
    parse_size(form.get("size")).unwrap_or_default()
}

fn replica_count(form: &Query) -> u32 {
    form.get("replicas").parse().unwrap_or_default()
}

fn create(survey: &Survey, form: &Query) -> Plan {
    let (name, replicas, counts) = (form.get("name"), form.get("replicas"), survey.status.totals());
    let left = show_size(counts.capacity_bytes.saturating_sub(counts.used_bytes));
    Plan::of([
        format!(
            "Volume {name} is made, of {}. Replicas: {replicas}, each on another node.",
            show_size(size(form))
        ),
        format!("Each takes space only as it is written. All pools together have {left} left."),
    ])
}

fn of_volume(key: &str, volume: &v1::Volume, form: &Query) -> Plan {
    let name = &volume.name;
    match key {
        "grow" if size(form) <= volume.size_bytes => {
            Plan::of([format!("Volume {name} has {} already.", show_size(volume.size_bytes))])
        }
        "grow" => Plan::of([
            format!(
                "Volume {name} grows from {} to {}, while hosts go on. It can never shrink.",
                show_size(volume.size_bytes),
                show_size(size(form))
            ),
            "A file system on it must then be grown on its host.".to_owned(),
        ]),
        "snapshot" => Plan::of([
            format!("Snapshot {} keeps what {name} holds now. Hosts go on.", form.get("name")),
            "It takes space as the volume is overwritten.".to_owned(),
        ]),
        "back-up" => Plan::of([
            format!("The backup has what {name} holds now. Hosts go on."),
            format!("A job copies what has changed since its last backup to {}.", form.get("to")),
        ]),
        "limits" => Plan::of([
            format!(
                "Volume {name} has now: {}.",
                text::limits(volume).as_deref().unwrap_or("no limits")
            ),
            "The new limits hold for each host within a second. Those not named stay.".to_owned(),
        ]),
        "replicas" => replicas(volume, replica_count(form)),
        _ => unreachable!("the action {key} has no plan"),
    }
}

fn replicas(volume: &v1::Volume, wanted: u32) -> Plan {
    let v1::Volume { name, replicas, used_bytes, .. } = volume;
    let change =
        format!("The replicas of {name} go from {replicas} to {wanted}, while hosts go on.");
    match wanted.cmp(replicas) {
        // The count may be higher by the time that the plan is confirmed.
        _ if volume.change.is_some() => {
            let step = format!("The replicas of {name} are changing. It is to have {wanted}.");
            Plan::destructive(volume, [step])
        }
        std::cmp::Ordering::Equal => {
            Plan::of([format!("Volume {name} has that many. Nothing changes.")])
        }
        std::cmp::Ordering::Greater => {
            let bytes = show_size(used_bytes.unwrap_or(0) + volume.snapshot_bytes.unwrap_or(0));
            Plan::of([change, format!("Each new replica copies about {bytes}.")])
        }
        std::cmp::Ordering::Less => {
            let order = "All of it is verified first. Then the other copies are deleted.";
            Plan::destructive(volume, [change, order.to_owned()])
        }
    }
}

fn delete(volume: &v1::Volume, preview: Option<&v1::DeleteVolumeResponse>) -> Plan {
    let name = &volume.name;
    let fate = match preview.map(|deletion| deletion.kept_seconds) {
        None => {
            format!("Volume {name} and its data are deleted, for good unless the trash keeps it.")
        }
        Some(0) => {
            format!("Volume {name} and its data are deleted for good. The trash does not keep it.")
        }
        Some(seconds) => {
            format!("Volume {name} is deleted. The trash keeps it for {}.", show_seconds(seconds))
        }
    };
    Plan::destructive(volume, [fate, "Its snapshots, clones and backups stay.".to_owned()])
}

fn roll_back(volume: &v1::Volume, snapshot: &v1::Snapshot) -> Plan {
    let (name, time) = (&volume.name, show_time(snapshot.created_at_ms));
    let steps = [
        format!("Volume {name} gets what it held at {time}, from snapshot {}.", snapshot.name),
        "No host can use it meanwhile. What it holds now is kept as a new snapshot.".to_owned(),
    ];
    Plan::destructive(volume, steps)
}

async fn of_node(client: &Client, key: &str, node: &str, form: &Query) -> Result<Plan, Failure> {
    Ok(match key {
        "cordon" => {
            Plan::of([format!("Node {node} gets no new replicas. Those that it has stay.")])
        }
        "uncordon" => {
            Plan::of([format!("Node {node} takes new replicas again. A drain of it ends.")])
        }
        "drain" => {
            let request = v1::GetPlanRequest { drain_of: node.to_owned(), ..Default::default() };
            let step =
                format!("Node {node} is cordoned, and its replicas move away while hosts go on.");
            let moves = client.get_plan(request).await?;
            let blocked = "It does not become empty while a move is blocked. Each replica of a \
                           volume needs a node of its own.";
            let warnings =
                moves.moves.iter().any(|planned| planned.blocked).then(|| blocked.to_owned());
            Plan { moves: Some(moves), warnings: Vec::from_iter(warnings), ..Plan::of([step]) }
        }
        "maintenance" => {
            let found =
                client.check_stop(v1::CheckStopRequest { nodes: vec![node.to_owned()] }).await?;
            let in_the_way = found.in_the_way.iter().take(OVERVIEW_ROWS_MAX);
            let warnings = in_the_way
                .map(|obstacle| format!("Not granted while this holds: {obstacle}."))
                .collect();
            let plan = Plan::of([
                format!(
                    "Node {node} hands its leaders over ({}), and may then be stopped.",
                    found.leaders
                ),
                format!(
                    "That ends when it has restarted and is in sync, or after {}.",
                    form.get("for")
                ),
            ]);
            Plan { warnings, ..plan }
        }
        "end-maintenance" => {
            Plan::of([format!("Node {node} may no longer be stopped, and leads volumes again.")])
        }
        _ => unreachable!("the action {key} has no plan"),
    })
}
