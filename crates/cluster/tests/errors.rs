//! Codes and reasons of errors, which are part of the API.

use ballast_cluster::backups::BackupError;
use ballast_cluster::health::{AbandonError, Overcommitted};
use ballast_cluster::keys::KeyError;
use ballast_cluster::leases::LeaseError;
use ballast_cluster::nodes::NodeError;
use ballast_cluster::pools::PoolError;
use ballast_cluster::replicas::{Obstacle, ReplicaError};
use ballast_cluster::security::SecurityError;
use ballast_cluster::snapshot_groups::SnapshotGroupError;
use ballast_cluster::snapshots::SnapshotError;
use ballast_cluster::stops::StopError;
use ballast_cluster::tokens::TokenError;
use ballast_cluster::trash::TrashError;
use ballast_cluster::volumes::{PlacementError, VolumeCommandError, VolumeError};
use ballast_cluster::{Code, Coded, Error, LevelError, Reply};

/// A new error adds a line to the file. No line may change or go.
#[test]
fn reasons_are_unique_and_keep_their_codes() {
    let mut all = [
        AbandonError::REASONS,
        BackupError::REASONS,
        KeyError::REASONS,
        LeaseError::REASONS,
        LevelError::REASONS,
        NodeError::REASONS,
        Overcommitted::REASONS,
        PlacementError::REASONS,
        PoolError::REASONS,
        ReplicaError::REASONS,
        SecurityError::REASONS,
        SnapshotError::REASONS,
        SnapshotGroupError::REASONS,
        StopError::REASONS,
        TokenError::REASONS,
        TrashError::REASONS,
        VolumeCommandError::REASONS,
        VolumeError::REASONS,
    ]
    .concat();
    all.sort_by(|a, b| a.0.cmp(&b.0));
    assert_eq!(all.array_windows().find(|[a, b]| a.0 == b.0), None);
    let lines = all.iter().map(|(reason, code)| match code {
        Some(code) => format!("{reason} {code:?}\n"),
        None => format!("{reason} varies\n"),
    });
    assert_eq!(String::from_iter(lines), include_str!("golden/reasons.txt"));
}

#[test]
fn a_reason_survives_encoding() {
    let reply = Reply::Refused(BackupError::BeingRestored { job: 7 }.into());
    let Ok(Reply::Refused(error)) = Reply::decode(&reply.encode()) else { panic!() };
    assert!(error.is(BackupError::BEING_RESTORED) && !error.is(BackupError::JOB_IN_DOUBT));
    assert_eq!(error.reason.as_str(), "BEING_RESTORED");
    assert_eq!(Reply::Refused(error), reply);
}

#[test]
fn the_lack_of_a_place_is_exhaustion_only_if_a_pool_is_full() {
    for (obstacle, code) in
        [(Obstacle::Crowded, Code::ResourceExhausted), (Obstacle::Absent, Code::FailedPrecondition)]
    {
        let (volume, obstacles) = ("db".to_owned(), vec![("n4".to_owned(), obstacle)]);
        let error = ReplicaError::NoPlaceForReplica { volume, wanted: 1, found: 0, obstacles };
        assert_eq!(Error::from(error).code, code);
    }
}

#[test]
fn another_crate_can_declare_errors() {
    #[derive(Debug, thiserror::Error, Coded)]
    #[code(Unavailable)]
    enum Failure {
        #[error("no leader")]
        NoLeader,
        #[code(PermissionDenied)]
        #[error("{0} may not")]
        RoleTooLow(&'static str),
    }

    #[derive(Debug, thiserror::Error, Coded)]
    #[code(Internal)]
    #[error("broken")]
    struct CallBroken;

    let show = |error: Error| format!("{:?} {} {error}", error.code, error.reason);
    assert_eq!(show(Failure::NoLeader.into()), "Unavailable NO_LEADER no leader");
    assert_eq!(
        show(Failure::RoleTooLow("host").into()),
        "PermissionDenied ROLE_TOO_LOW host may not"
    );
    assert_eq!(show(CallBroken.into()), "Internal CALL_BROKEN broken");
}
