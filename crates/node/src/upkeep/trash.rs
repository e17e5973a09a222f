//! Counts down the time of the volumes in the trash. The cluster group's leader commits it.
//!
//! A node counts only the seconds in which it runs, and in which a restore would work. So restarts
//! and outages keep a volume longer, and nothing keeps it shorter (hazard **early-purge**).

use std::collections::BTreeMap;

use ballast_block::VolumeId;
use ballast_cluster::Command;
use ballast_cluster::trash::{self, Elapsed, TrashCommand};
use ballast_cluster::volumes::Trashed;
use ballast_env::planted::PlantedBug;

use super::Upkeep;
use super::events::Recorder;

/// The most seconds that pass before they are committed. A restart or a new leader loses them.
const COUNT_SECONDS: u64 = 600;

/// Volumes in the trash whose time one cluster command counts: about 32 KiB.
const TRASH_COUNTS_MAX: usize = 1000;

/// The time that this node has counted.
#[derive(Default)]
pub(super) struct TrashClock {
    /// One for each round that has counted.
    seconds: u64,
    /// What `seconds` was when it first saw each `counted_at` that is in the trash.
    since: BTreeMap<u64, u64>,
    /// The term in which it leads the cluster group.
    leading_term: Option<u64>,
}

impl Upkeep {
    /// How many seconds each volume in the trash has left. Ask shard 0.
    pub fn trash_seconds_left(&self) -> BTreeMap<VolumeId, u64> {
        uncounted(self).into_iter().map(|(elapsed, left)| (elapsed.volume, left)).collect()
    }
}

/// Counts one second.
pub(super) async fn round(upkeep: &Upkeep, recorder: &mut Recorder) {
    tick(upkeep);
    let mut due = uncounted(upkeep);
    // Once one time is long, all go with it, so that many volumes share a command.
    let are_all_due = due.iter().any(|(elapsed, _)| elapsed.seconds >= COUNT_SECONDS);
    due.retain(|&(_, left)| are_all_due || left == 0);
    for some in
        due.chunks(TRASH_COUNTS_MAX).filter(|_| upkeep.admin.is_ready() && upkeep.leads_cluster())
    {
        commit(upkeep, some, recorder).await;
    }
}

async fn commit(upkeep: &Upkeep, due: &[(Elapsed, u64)], recorder: &mut Recorder) {
    let named = |id| Some((id, upkeep.cluster.state().volume(id)?.name.clone()));
    let over = Vec::from_iter(
        due.iter().filter(|(_, left)| *left == 0).filter_map(|(elapsed, _)| named(elapsed.volume)),
    );
    let count = TrashCommand::Count(due.iter().map(|&(elapsed, _)| elapsed).collect());
    // The next round tries again.
    let _ = upkeep.cluster.propose(&Command::Trash(count)).await;
    for (id, name) in over {
        if trash::is_purged(&upkeep.cluster.state(), id) {
            recorder
                .record(
                    upkeep,
                    format!("volume {name} ({id}) is purged: its time in the trash is over"),
                )
                .await;
        }
    }
}

/// Counts a round, however long it took: the process may have been stopped.
fn tick(upkeep: &Upkeep) {
    let clock = &mut *upkeep.trash_clock.borrow_mut();
    let leading_term = upkeep.cluster.group().and_then(|group| group.leading_term());
    let is_working = match leading_term {
        Some(_) => upkeep.leads_cluster(),
        None => upkeep.admin.reaches_majority(),
    };
    clock.seconds = match upkeep.env.is_planted(PlantedBug::TrashExpiresByDate) {
        true => upkeep.env.wall_ms() / 1_000,
        false => clock.seconds + u64::from(is_working),
    };
    let mut known = std::mem::take(&mut clock.since);
    // Links do not prove that the group worked. So what a follower has counted is only shown.
    if std::mem::replace(&mut clock.leading_term, leading_term) != leading_term {
        known.clear();
    }
    for (_, Trashed { counted_at, .. }) in trash::contents(&upkeep.cluster.state()) {
        clock.since.insert(counted_at, known.get(&counted_at).copied().unwrap_or(clock.seconds));
    }
}

/// Each volume's time that is not committed yet, and the seconds that it has left after that.
fn uncounted(upkeep: &Upkeep) -> Vec<(Elapsed, u64)> {
    let (clock, state) = (upkeep.trash_clock.borrow(), upkeep.cluster.state());
    let of = |volume, Trashed { counted_at, left_seconds, .. }| {
        let seconds =
            clock.since.get(&counted_at).map_or(0, |&since| clock.seconds.saturating_sub(since));
        (Elapsed { volume, counted_at, seconds }, left_seconds.saturating_sub(seconds))
    };
    trash::contents(&state).map(|(volume, trashed)| of(volume.id, trashed)).collect()
}
