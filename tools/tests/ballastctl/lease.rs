//! Converts leases between the cluster's state and the API, and competes for them.

use ballast_api::v1;
use ballast_cluster::leases::LeaseCommand;
use ballast_cluster::{AcquireLease, Command, LeaseMode, LeaseOwner};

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

/// What another caller does just after the volume was read. On "busy", it advances the lease
/// revision after two reads of three. On "moving", the host "late" takes the volume from "old".
pub fn competing(read: &ballast_cluster::Volume) -> Option<Command> {
    let (volume, seen_revision) = (read.id, Some(read.lease_revision));
    match read.name.as_str() {
        "busy" if read.lease_revision % 3 != 2 => Some(Command::Lease(LeaseCommand::Release {
            volume,
            host: "other".into(),
            epoch: None,
            seen_revision,
        })),
        "moving" if read.lease("old").is_some() => {
            Some(Command::Lease(LeaseCommand::Acquire(AcquireLease {
                volume,
                host: "late".to_owned(),
                mode: LeaseMode::SingleNodeWriter,
                read_only: false,
                force: true,
                reason: "it moves".to_owned(),
                at_ms: 0,
                unique_epoch: true,
                seen_revision,
                owner: LeaseOwner::Unknown,
            })))
        }
        _ => None,
    }
}
