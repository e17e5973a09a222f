//! The volumes and voters that the loss of one zone or rack would leave without a majority.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use ballast_api::v1 as api;
use ballast_block::VolumeId;
use ballast_cluster::domains::{Layout, Remedy, Risk};
use ballast_cluster::planner::Turn;
use ballast_cluster::replicas::{Motive, with_sources};
use ballast_cluster::volumes::handle;
use ballast_cluster::{ClusterState, Volume};

use super::keys::examples;
use super::{degraded, note};
use crate::report::StatusReport;

/// A move is overdue after this many times the planner's wait for spreading. The margin is for the
/// queue of moves that all become due at once.
const OVERDUE_FACTOR: u32 = 2;

/// The reasons, and the notes.
pub fn all(seen: &StatusReport) -> (Vec<api::HealthReason>, Vec<api::HealthReason>) {
    let layout = Layout::of(&seen.state);
    let is_late = seen.patience.spread.is_some_and(|wait| seen.settled() >= wait * OVERDUE_FACTOR);
    // Most clusters need no plan for this.
    let waiting = LazyCell::new(|| waiting_moves(seen));
    let mut exposed: BTreeMap<(Risk<'_>, bool), Vec<&Volume>> = BTreeMap::new();
    for volume in seen.state.volumes().filter(|volume| volume.is_live()) {
        for risk in layout.risks_of_volume(volume) {
            // A clone moves with its source.
            let is_overdue = is_late
                && risk.remedy == Remedy::Move
                && with_sources(&seen.state, volume).any(|moved| waiting.contains(&moved.id));
            exposed.entry((risk, is_overdue)).or_default().push(volume);
        }
    }
    let (mut reasons, mut notes) = (Vec::new(), Vec::new());
    let mut add = |code: &str, risk: Risk<'_>, is_overdue: bool, message: String| {
        let object = risk.domain.to_string();
        match is_overdue {
            true => reasons.push(degraded(code, &object, message)),
            false => notes.push(note(code, &object, message)),
        }
    };
    for ((risk, is_overdue), volumes) in exposed {
        let subject = match volumes.len() {
            1 => "1 volume stops".to_owned(),
            many => format!("{many} volumes stop"),
        };
        let remedy = match is_overdue {
            true => "a move to a safer place is overdue. See `ballastctl plan`".to_owned(),
            false => advice(risk),
        };
        let some = examples(volumes.into_iter().map(handle));
        let message = format!("{subject} if {} fails: {remedy} (affects {some})", risk.domain);
        add("majority-in-one-domain", risk, is_overdue, message);
    }
    for risk in layout.risks_of_voters() {
        let is_overdue = is_late && risk.remedy == Remedy::Move && risk.domain.rack.is_none();
        add("voters-in-one-domain", risk, is_overdue, of_voters(risk));
    }
    (reasons, notes)
}

/// The volumes that the planner would spread, and whose move neither runs nor starts next.
fn waiting_moves(seen: &StatusReport) -> BTreeSet<VolumeId> {
    let waiting = seen.moves().into_iter().filter(|planned| {
        planned.motive == Motive::Spread && matches!(planned.turn, Turn::Queued | Turn::Held(_))
    });
    waiting.map(|planned| planned.volume).collect()
}

fn advice(risk: Risk<'_>) -> String {
    let kind = risk.domain.kind();
    match risk.remedy {
        Remedy::Move => {
            "see `ballastctl plan`, and use `ballastctl volume move` if no move is planned".into()
        }
        Remedy::ThirdDomain => format!("add a node in a third {kind}"),
        Remedy::MoreNodes => format!("add nodes in the other {kind}s"),
    }
}

fn of_voters(risk: Risk<'_>) -> String {
    let remedy = match (risk.domain.rack, risk.remedy) {
        (Some(_), Remedy::Move) => {
            "voters are spread only over zones, so give each rack a zone label of its own".into()
        }
        (None, Remedy::Move) => {
            "a node in another zone gets a vote once it is running and has caught up".into()
        }
        _ => advice(risk),
    };
    format!("the cluster group loses its quorum if {} fails: {remedy}", risk.domain)
}

/// What the status says about a volume, for the volume alone.
pub fn volume_warnings(state: &ClusterState, volume: &Volume) -> Vec<String> {
    let warning = |risk: Risk<'_>| {
        format!("volume {} stops if {} fails: {}", handle(volume), risk.domain, advice(risk))
    };
    Layout::of(state).risks_of_volume(volume).into_iter().map(warning).collect()
}

pub fn voter_warnings(state: &ClusterState) -> Vec<String> {
    Layout::of(state).risks_of_voters().into_iter().map(of_voters).collect()
}
