//! What an action will do, in words, before it is confirmed. The cluster may still refuse it.

use ballast_api::{Client, v1};
use ballast_block::attributes::Attribute;
use ballast_block::show::{show_seconds, show_size};
use ballast_tools::time::show_time;

use super::actions::{Action, Subject};
use super::limits::OVERVIEW_ROWS_MAX;
use super::query::Query;
use super::survey::Survey;
use crate::amounts::parse_size;
use crate::names::some_names;
use crate::record::Volume;
use crate::run::Failure;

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
}

pub async fn plan(
    client: &Client,
    survey: &Survey,
    (action, subject): (&Action, &Subject),
    form: &Query,
) -> Result<Plan, Failure> {
    let (new, of) = (form.get("name"), subject.name().unwrap_or_default());
    let mut plan = match (action.key, &subject.volume, &subject.snapshot) {
        ("delete", Some(volume), _) => delete(client, volume).await?,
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
    if survey.volume(new).is_some_and(|volume| volume.phase != "deleting")
        && action.key != "snapshot"
    {
        let warnings = vec![format!("There is a volume {new} already, so none is made.")];
        plan = Plan { warnings, ..Plan::default() };
    }
    plan.warnings.extend(warnings(survey, (action, subject), form));
    Ok(plan)
}

/// What holds for several actions.
fn warnings(survey: &Survey, (action, subject): (&Action, &Subject), form: &Query) -> Vec<String> {
    let (volume, is_among) = (subject.volume.as_ref(), |keys: &[&str]| keys.contains(&action.key));
    let (replicas, nodes) = (form.get("replicas").parse().unwrap_or(0), survey.nodes.len());
    let claim = volume.and_then(|volume| volume.profile.claim.as_ref());
    let claim = claim.filter(|_| is_among(&["grow", "limits", "replicas", "delete"]));
    let all = [
        (subject.has_unleased_writer && is_among(&["delete", "roll-back"]))
            .then(|| "A host without a lease has it open for writing. Stop that first.".to_owned()),
        claim.map(|claim| {
            format!(
                "It belongs to the claim {claim}, and Kubernetes does not learn of this. Change the \
                 claim instead, if it still exists."
            )
        }),
        volume.filter(|volume| volume.health == "unavailable" && action.key != "delete").map(|_| {
            "It is unavailable. What needs its data happens only when it is back.".to_owned()
        }),
        (replicas == 1).then(|| {
            "With one replica, the loss of one disk is the loss of the volume.".to_owned()
        }),
        (replicas > nodes).then(|| format!("That needs {replicas} nodes, and there are {nodes}.")),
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

fn create(survey: &Survey, form: &Query) -> Plan {
    let (name, replicas, counts) = (form.get("name"), form.get("replicas"), &survey.status.counts);
    let left = show_size(counts.capacity_bytes.saturating_sub(counts.used_bytes));
    Plan::of([
        format!(
            "Volume {name} is made, of {}. Replicas: {replicas}, each on another node.",
            show_size(size(form))
        ),
        format!("Each takes space only as it is written. All pools together have {left} left."),
    ])
}

fn of_volume(key: &str, volume: &Volume, form: &Query) -> Plan {
    let name = &volume.name;
    match key {
        "grow" if size(form) <= volume.size_bytes => Plan {
            warnings: vec![format!(
                "Volume {name} has {}, and can only grow.",
                show_size(volume.size_bytes)
            )],
            ..Plan::default()
        },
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
                volume.profile.limits().as_deref().unwrap_or("no limits")
            ),
            "The new limits hold for each host within a second. Those not named stay.".to_owned(),
        ]),
        "replicas" => replicas(volume, form.get("replicas").parse().unwrap_or_default()),
        _ => unreachable!("the action {key} has no plan"),
    }
}

fn replicas(volume: &Volume, wanted: u32) -> Plan {
    let Volume { name, replicas, used_bytes, .. } = volume;
    let change =
        format!("The replicas of {name} go from {replicas} to {wanted}, while hosts go on.");
    match wanted.cmp(replicas) {
        _ if volume.change.is_some() => Plan {
            warnings: vec![format!(
                "The replicas of {name} are changing. Wait for the end of that."
            )],
            to_type: Some(name.clone()),
            ..Plan::default()
        },
        std::cmp::Ordering::Equal => {
            Plan::of([format!("Volume {name} has that many. Nothing changes.")])
        }
        std::cmp::Ordering::Greater => {
            let bytes = show_size(used_bytes.unwrap_or(0) + volume.snapshot_bytes.unwrap_or(0));
            Plan::of([change, format!("Each new replica copies about {bytes}.")])
        }
        std::cmp::Ordering::Less => Plan {
            to_type: Some(name.clone()),
            ..Plan::of([
                change,
                "All of it is verified first. Then the other copies are deleted.".to_owned(),
            ])
        },
    }
}

fn in_use(volume: &Volume) -> Vec<String> {
    let hosts = Vec::from_iter(volume.leases.iter().map(|lease| lease.host.clone()));
    let is_standby = volume.backups.as_ref().is_some_and(|backups| backups.standby.is_some());
    let text = format!(
        "It is attached to {}. The cluster refuses until it is detached.",
        some_names(&hosts)
    );
    Vec::from_iter((!hosts.is_empty() && !is_standby).then_some(text))
}

async fn delete(client: &Client, volume: &Volume) -> Result<Plan, Failure> {
    let request = v1::ListVolumesRequest { page_size: 1, page_token: String::new() };
    let of_all = client.list_trash(request).await?.keep_deleted_seconds;
    let own = volume.profile.attributes.get(Attribute::KeepDeleted.name());
    let own = own.and_then(|text| Attribute::KeepDeleted.parse(text).ok()?).unwrap_or(0);
    let name = &volume.name;
    let kept_seconds = if volume.phase == "ready" { own.max(of_all) } else { 0 };
    let mut plan = Plan::of([match kept_seconds {
        0 => {
            format!("Volume {name} and its data are deleted for good. The trash does not keep it.")
        }
        seconds => {
            format!("Volume {name} is deleted. The trash keeps it for {}.", show_seconds(seconds))
        }
    }]);
    plan.steps.push("Its snapshots, clones and backups stay.".to_owned());
    Ok(Plan { warnings: in_use(volume), to_type: Some(name.clone()), ..plan })
}

fn roll_back(volume: &Volume, snapshot: &v1::Snapshot) -> Plan {
    let (name, time) = (&volume.name, show_time(snapshot.created_at_ms));
    let plan = Plan::of([
        format!("Volume {name} gets what it held at {time}, from snapshot {}.", snapshot.name),
        "No host can use it meanwhile. What it holds now is kept as a new snapshot.".to_owned(),
    ]);
    Plan { warnings: in_use(volume), to_type: Some(name.clone()), ..plan }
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
