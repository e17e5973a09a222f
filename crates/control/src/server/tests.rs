use ballast_api::rpc::{self, Rpc};
use ballast_api::v1 as api;
use ballast_api::v1::volume_source::Source;
use prost::Message;

/// A request for which the call has an audit line, where the empty request has none.
fn sample(call: &str) -> Vec<u8> {
    let (identity, id) = ("host/h".to_owned(), uuid::Uuid::from_u128(1));
    let source = Some(api::VolumeSource { source: Some(Source::Volume("v".into())) });
    let schedule = Some(api::Schedule { keep: "last=1".into(), ..Default::default() });
    match call {
        rpc::ClusterLevel::NAME => {
            api::ClusterLevelRequest { raise: true, ..Default::default() }.encode_to_vec()
        }
        rpc::CreateBackup::NAME => {
            api::CreateBackupRequest { source, ..Default::default() }.encode_to_vec()
        }
        rpc::DeleteNamedBackup::NAME => {
            api::HandleRequest { handle: format!("backup:{id}:{id}:{id}") }.encode_to_vec()
        }
        rpc::Readmit::NAME => {
            api::ReadmitRequest { identity, ..Default::default() }.encode_to_vec()
        }
        rpc::RequireTls::NAME => {
            api::RequireTlsRequest { traffic: "peers".into(), ..Default::default() }.encode_to_vec()
        }
        rpc::RestoreBackup::NAME => {
            api::RestoreBackupRequest { volume: Some(Default::default()), ..Default::default() }
                .encode_to_vec()
        }
        rpc::Revoke::NAME => api::RevokeRequest { identity, force: false }.encode_to_vec(),
        rpc::SetKeepDeleted::NAME => {
            api::SetKeepDeletedRequest { time: "1d".into() }.encode_to_vec()
        }
        rpc::SetSchedule::NAME => {
            api::SetScheduleRequest { schedule, ..Default::default() }.encode_to_vec()
        }
        rpc::SetVolumeContent::NAME => api::SetVolumeContentRequest {
            content: api::VolumeContent::Raw.into(),
            ..Default::default()
        }
        .encode_to_vec(),
        _ => Vec::new(),
    }
}

/// Each line has a call, its roles, and for a change its audit line and whether that is an event.
#[test]
fn calls_keep_their_roles_and_audit_lines() {
    let line = |route: &super::Route| {
        let roles = route.roles.map(|roles| Vec::from_iter(roles.iter().map(ToString::to_string)));
        let roles = roles.map_or("anybody".to_owned(), |roles| roles.join(","));
        let audit =
            (route.decode)(sample(route.name).into()).unwrap().audit.map_or_default(|audit| {
                format!(" {} {:?}", if audit.is_event { "event" } else { "logs" }, audit.action)
            });
        format!("{} {roles}{audit}", route.name)
    };
    let mut lines = Vec::from_iter(crate::ROUTES.iter().map(line));
    lines.sort();
    let golden = Vec::from_iter(include_str!("../../tests/golden/calls.txt").lines());
    lines.iter().zip(&golden).for_each(|(line, golden)| assert_eq!(line, golden));
    assert_eq!(lines.len(), golden.len());
}

/// Clients branch on reasons. A new error adds a line to the file. No line may change or go.
#[test]
fn reasons_keep_their_codes() {
    let all = [
        crate::authorities::DropCaError::REASONS,
        crate::backups::BackupCallError::REASONS,
        crate::backups::restores::RestoreError::REASONS,
        crate::backups::workers::WorkerIsNewer::REASONS,
        crate::changed_blocks::ChangedBlocksError::REASONS,
        crate::control::workers::WorkerError::REASONS,
        crate::enrolment::EnrolmentError::REASONS,
        crate::error::LookupError::REASONS,
        crate::error::RequestError::REASONS,
        crate::keys::KeyCallError::REASONS,
        crate::leases::LeaseGone::REASONS,
        crate::nodes::NodeCallError::REASONS,
        crate::pools::PoolNotNamed::REASONS,
        crate::replicas::ReductionError::REASONS,
        crate::security::SecurityCallError::REASONS,
        crate::server::hosts::HostError::REASONS,
        crate::server::CallError::REASONS,
        crate::snapshot_groups::WritesNotHeld::REASONS,
        crate::snapshots::SnapshotCallError::REASONS,
        crate::verify::VerifyError::REASONS,
        crate::volumes::LeaderCannotMove::REASONS,
    ];
    let mut lines = Vec::from_iter(all.into_iter().flatten().map(|(reason, code)| match code {
        Some(code) => format!("{reason} {code:?}\n"),
        None => format!("{reason} varies\n"),
    }));
    lines.sort();
    assert_eq!(lines.concat(), include_str!("../../tests/golden/reasons.txt"));
}
