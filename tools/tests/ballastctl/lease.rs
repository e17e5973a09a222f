//! Converts leases between the cluster's state and the API.

use ballast_api::v1;
use ballast_cluster::LeaseMode;

/// A lease as the service shows it.
pub fn lease(volume: &ballast_cluster::Volume, it: &ballast_cluster::Lease) -> v1::Lease {
    let mut shown = v1::Lease {
        reader_node: 0,
        volume: volume.name.clone(),
        volume_id: volume.id.to_string(),
        host: it.host.clone(),
        mode: 0,
        read_only: it.read_only,
        epoch: it.epoch.get(),
        acquired_at_ms: it.acquired_at_ms,
        reason: it.reason.clone(),
    };
    shown.set_mode(match it.mode {
        LeaseMode::SingleNodeWriter => v1::LeaseMode::SingleNodeWriter,
        LeaseMode::SingleNodeMultiWriter => v1::LeaseMode::SingleNodeMultiWriter,
        LeaseMode::SingleNodePublisher => v1::LeaseMode::SingleNodePublisher,
        LeaseMode::Readers => v1::LeaseMode::Readers,
        LeaseMode::Writers => v1::LeaseMode::Writers,
    });
    shown
}

/// Converts a requested mode from the API.
pub fn lease_mode(mode: v1::LeaseMode) -> LeaseMode {
    match mode {
        v1::LeaseMode::Unspecified => panic!("ballastctl always names a mode"),
        v1::LeaseMode::SingleNodeWriter => LeaseMode::SingleNodeWriter,
        v1::LeaseMode::SingleNodeMultiWriter => LeaseMode::SingleNodeMultiWriter,
        v1::LeaseMode::SingleNodePublisher => LeaseMode::SingleNodePublisher,
        v1::LeaseMode::Readers => LeaseMode::Readers,
        v1::LeaseMode::Writers => LeaseMode::Writers,
    }
}
