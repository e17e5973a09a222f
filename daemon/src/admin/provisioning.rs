//! Provisioned volume size against pool capacity. Volumes are thin, so pools can be overcommitted.

use ballast_block::show::show_size;
use ballast_node::cluster::{ClusterState, PoolState};
use tonic::Status;

/// Provisioned bytes and capacity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Provisioning {
    /// The sizes of all volumes, once for each replica.
    pub provisioned: u64,
    /// The total capacity of the pools that are not lost.
    pub capacity: u64,
}

impl Provisioning {
    /// The totals for this cluster state.
    pub fn of(state: &ClusterState) -> Self {
        let volumes = state.volumes().filter(|volume| volume.is_live());
        let provisioned = volumes.map(|it| times(it.size_bytes, it.replica_count));
        let pools = state.pools().filter(|pool| pool.state != PoolState::Lost);
        Self {
            provisioned: provisioned.fold(0, u64::saturating_add),
            capacity: pools.map(|pool| pool.space.capacity_bytes).fold(0, u64::saturating_add),
        }
    }

    /// Whether the provisioned bytes exceed `percent` of the capacity.
    pub fn is_beyond(self, percent: u64) -> bool {
        u128::from(self.provisioned) * 100 > u128::from(self.capacity) * u128::from(percent)
    }
}

fn times(bytes: u64, replicas: u32) -> u64 {
    bytes.saturating_mul(u64::from(replicas))
}

/// Checks that a new volume fits the limit. An existing name passes, since nothing is created.
///
/// # Errors
/// `RESOURCE_EXHAUSTED` beyond the limit.
pub fn check_new(
    state: &ClusterState,
    percent: Option<u64>,
    name: &str,
    (bytes, replicas): (u64, u32),
) -> Result<(), Status> {
    match state.volume_by_name(name) {
        Some(_) => Ok(()),
        None => check(state, percent, times(bytes, replicas)),
    }
}

/// Whether a volume may grow to that size.
///
/// # Errors
/// `RESOURCE_EXHAUSTED` beyond the limit.
pub fn check_growth(
    state: &ClusterState,
    percent: Option<u64>,
    volume: &str,
    bytes: u64,
) -> Result<(), Status> {
    let Some(volume) = state.find_volume(volume) else { return Ok(()) };
    match bytes.saturating_sub(volume.size_bytes) {
        0 => Ok(()),
        more => check(state, percent, times(more, volume.replica_count)),
    }
}

fn check(state: &ClusterState, percent: Option<u64>, more: u64) -> Result<(), Status> {
    let now = Provisioning::of(state);
    let then = Provisioning { provisioned: now.provisioned.saturating_add(more), ..now };
    match percent.filter(|&percent| then.is_beyond(percent)) {
        None => Ok(()),
        Some(percent) => Err(Status::resource_exhausted(format!(
            "volumes would be provisioned with {} on pools of {}, and volumes.overcommit_percent is {percent}: delete \
             volumes, add pools, or raise it",
            show_size(then.provisioned),
            show_size(then.capacity)
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::volumes::tests::leased;

    #[test]
    fn no_more_is_provisioned_than_the_limit_allows() {
        // Ten volumes of 1 MiB on a pool of 1 TiB.
        let state = leased(10, 0);
        assert_eq!(
            Provisioning::of(&state),
            Provisioning { provisioned: 10 << 20, capacity: 1 << 40 }
        );
        let new = |percent, bytes| check_new(&state, percent, "new", (bytes, 2)).is_ok();
        let half = (1 << 39) - (5 << 20);
        assert!(new(Some(100), half) && !new(Some(100), half + 1));
        assert!(new(Some(200), half + 1) && new(None, u64::MAX));
        assert!(check_new(&state, Some(100), "v-001", (1 << 50, 1)).is_ok(), "it is there");
        let grown = |bytes| check_growth(&state, Some(100), "v-001", bytes).is_ok();
        assert!(grown(0) && grown(1 << 30) && !grown(1 << 40));
        let refused = check_new(&state, Some(100), "new", (1 << 41, 1)).unwrap_err();
        assert!(refused.message().contains("overcommit_percent is 100"), "{refused}");
    }
}
