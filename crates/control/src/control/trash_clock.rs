//! Counts the time of the volumes in the trash. The cluster group's leader commits the count.
//!
//! A node counts only the seconds in which it runs, and in which a restore would work. So restarts
//! and outages keep a volume longer, and nothing keeps it shorter (hazard **early-purge**).

use std::collections::BTreeMap;

use ballast_cluster::trash::{self, Elapsed};
use ballast_cluster::volumes::Trashed;
use ballast_env::planted::PlantedBug;

use crate::control::Control;

/// The time that this node has counted.
#[derive(Default)]
pub(crate) struct TrashClock {
    /// One for each round that has counted.
    seconds: u64,
    /// What `seconds` was when it first saw each `counted_at` that is in the trash.
    since: BTreeMap<u64, u64>,
    /// The term in which it leads the cluster group.
    leading_term: Option<u64>,
}

/// Counts a round, however long it took: the process may have been stopped.
pub(crate) fn tick(control: &Control) {
    let clock = &mut *control.trash_clock.borrow_mut();
    let leading_term = control.cluster.group().and_then(|group| group.leading_term());
    let is_working = match leading_term {
        Some(_) => control.leads_cluster(),
        None => control.admin.reaches_majority(),
    };
    clock.seconds = match control.env.is_planted(PlantedBug::TrashExpiresByDate) {
        true => control.env.wall_ms() / 1_000,
        false => clock.seconds + u64::from(is_working),
    };
    let mut known = std::mem::take(&mut clock.since);
    // Links do not prove that the group worked. So what a follower has counted is only shown.
    if std::mem::replace(&mut clock.leading_term, leading_term) != leading_term {
        known.clear();
    }
    for (_, Trashed { counted_at, .. }) in trash::contents(&control.state()) {
        clock.since.insert(counted_at, known.get(&counted_at).copied().unwrap_or(clock.seconds));
    }
}

/// Each volume's time that is not committed yet, and the seconds that it has left after that.
pub(crate) fn uncounted(control: &Control) -> Vec<(Elapsed, u64)> {
    let (clock, state) = (control.trash_clock.borrow(), control.state());
    let of = |volume, Trashed { counted_at, left_seconds, .. }| {
        let seconds =
            clock.since.get(&counted_at).map_or(0, |&since| clock.seconds.saturating_sub(since));
        (Elapsed { volume, counted_at, seconds }, left_seconds.saturating_sub(seconds))
    };
    trash::contents(&state).map(|(volume, trashed)| of(volume.id, trashed)).collect()
}
