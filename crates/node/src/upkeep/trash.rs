//! Counts down the time of the volumes in the trash. The cluster group's leader commits it.
//!
//! A node counts only time that it has seen pass on its monotonic clock. So restarts keep a volume
//! longer, and nothing keeps it shorter (hazard **early-purge**).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_block::VolumeId;
use ballast_cluster::Command;
use ballast_cluster::trash::{self, Elapsed, TrashCommand, Trashed};
use ballast_env::clock::Instant;
use ballast_env::planted::PlantedBug;

use super::Upkeep;
use super::events::Recorder;
use crate::limits::TRASH_COUNTS_MAX;

const ROUND: Duration = Duration::from_secs(1);

/// The most seconds that pass before they are committed, and so that a restart loses.
const COUNT_SECONDS: u64 = 600;

/// When this node has first seen each `counted_at` that is in the trash.
#[derive(Default)]
pub(super) struct TrashClock(RefCell<BTreeMap<u64, Instant>>);

impl Upkeep {
    pub(crate) async fn run_trash(self: Rc<Self>) {
        let mut recorder = Recorder::default();
        loop {
            self.env.sleep(ROUND).await;
            let mut due = uncounted(&self);
            // Once one time is long, all go with it, so that many volumes share a command.
            let are_all_due = due.iter().any(|(it, _)| it.seconds >= COUNT_SECONDS);
            due.retain(|&(_, left)| are_all_due || left == 0);
            for some in
                due.chunks(TRASH_COUNTS_MAX).filter(|_| self.may_act() && self.leads_cluster())
            {
                commit(&self, some, &mut recorder).await;
            }
        }
    }

    /// How many seconds each volume in the trash has left. Ask shard 0.
    pub fn trash_seconds_left(&self) -> BTreeMap<VolumeId, u64> {
        uncounted(self).into_iter().map(|(it, left)| (it.volume, left)).collect()
    }
}

async fn commit(upkeep: &Upkeep, due: &[(Elapsed, u64)], recorder: &mut Recorder) {
    let named = |id| Some((id, upkeep.cluster.state().volume(id)?.name.clone()));
    let over = Vec::from_iter(
        due.iter().filter(|(_, left)| *left == 0).filter_map(|(it, _)| named(it.volume)),
    );
    let count = TrashCommand::Count(due.iter().map(|&(it, _)| it).collect());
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

/// Each volume's time that is not committed yet, and the seconds that it has left after that.
fn uncounted(upkeep: &Upkeep) -> Vec<(Elapsed, u64)> {
    let now = match upkeep.env.is_planted(PlantedBug::TrashExpiresByDate) {
        true => Instant(upkeep.env.wall_ms().saturating_mul(1_000_000)),
        false => upkeep.env.now(),
    };
    let (known, mut all) = (upkeep.trash_clock.0.take(), Vec::new());
    for (volume, Trashed { counted_at, left_seconds, .. }) in
        trash::contents(&upkeep.cluster.state())
    {
        let since = known.get(&counted_at).copied().unwrap_or(now);
        upkeep.trash_clock.0.borrow_mut().insert(counted_at, since);
        let seconds = now.since(since).as_secs();
        all.push((
            Elapsed { volume: volume.id, counted_at, seconds },
            left_seconds.saturating_sub(seconds),
        ));
    }
    all
}
