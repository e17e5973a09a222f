//! The JSON form of API messages, where the golden files do not show it.

use ballast_api::v1;
use ballast_api::v1::admin_server::Admin;
use serde_json::{Value, json, to_value};
use tonic::{Request, Response};

use crate::done;
use crate::fixture::{Answer, Node};

/// Asserts that `actual` has every field of `released` with the same value. It may have more.
pub fn assert_contains(actual: &Value, released: &Value, path: &str) {
    match (actual, released) {
        (Value::Object(actual), Value::Object(released)) => {
            for (name, value) in released {
                let found = actual.get(name).unwrap_or_else(|| panic!("{path}.{name} is missing"));
                assert_contains(found, value, &format!("{path}.{name}"));
            }
        }
        (Value::Array(actual), Value::Array(released)) => {
            assert_eq!(actual.len(), released.len(), "the length of {path}");
            for (index, (actual, released)) in actual.iter().zip(released).enumerate() {
                assert_contains(actual, released, &format!("{path}[{index}]"));
            }
        }
        _ => assert_eq!(actual, released, "{path}"),
    }
}

#[test]
fn nested_messages_keep_their_released_form() {
    let pool = v1::PlainPool { pool_id: "p".into(), node_name: "n".into(), ..Default::default() };
    let plain_data = Some(v1::PlainData { snapshots: Vec::new(), pools: vec![pool] });
    let series = vec![v1::BackupSeries { test: Some(Default::default()), ..Default::default() }];
    let volume = v1::Volume {
        health: v1::VolumeHealth::DataLoss.into(),
        phase: 99,
        claim: Some(v1::Claim {
            namespace: "shop".into(),
            name: "db".into(),
            ..Default::default()
        }),
        encryption: Some(v1::Encryption { plain_data, ..Default::default() }),
        backups: Some(v1::VolumeBackups {
            series,
            standby: Some(Default::default()),
            ..Default::default()
        }),
        ..Default::default()
    };
    let released = json!({
        "seconds_left": 7, "health": "data-loss", "phase": "unknown", "claim": "shop/db",
        "encryption": {
            "key_version": null,
            "plain_data": {"pools": [{"pool": "p", "node": "n", "left_bytes": null}]},
        },
        "backups": {
            "series": [{"problem": null, "restore_test": {"problem": null}}],
            "restored_number": null,
            "standby": {"snapshot": null},
        },
    });
    let trashed = v1::TrashedVolume { volume: Some(volume), seconds_left: 7 };
    assert_contains(&to_value(trashed).unwrap(), &released, "");
    assert_eq!(to_value(v1::Volume::default()).unwrap().get("backups"), None);
}

const SECRET: &str = "DHHC-1:00:c2VjcmV0:";
const VOLUME_ID: &str = "a1a1a1a1-a1a1-a1a1-a1a1-a1a1a1a1a1a1";

fn secrets() -> v1::RevealLeaseSecretsResponse {
    v1::RevealLeaseSecretsResponse { host_secret: SECRET.into(), controller_secret: SECRET.into() }
}

fn lease() -> v1::Lease {
    let (volume, volume_id, host) = ("db".into(), VOLUME_ID.into(), "host-1".into());
    v1::Lease { volume, volume_id, host, epoch: 1, ..Default::default() }
}

/// Serves NVMe, and lets hosts in by secrets.
struct WithSecrets;

#[tonic::async_trait]
impl Admin for WithSecrets {
    async fn get_volume(&self, _: Request<v1::GetVolumeRequest>) -> Answer<v1::GetVolumeResponse> {
        let volume =
            Some(v1::Volume { leader_node: 1, leases: vec![lease()], ..Default::default() });
        let state = v1::ReplicaState::Ready.into();
        let replicas = vec![v1::Replica { node: 1, state, ..Default::default() }];
        Ok(Response::new(v1::GetVolumeResponse { volume, replicas, ..Default::default() }))
    }

    async fn list_nodes(&self, _: Request<v1::ListNodesRequest>) -> Answer<v1::ListNodesResponse> {
        let (peer_address, nvme_address) = ("127.0.0.1:7430".into(), "127.0.0.1:4420".into());
        let liveness = v1::NodeLiveness::Up.into();
        let node = v1::Node { id: 1, peer_address, nvme_address, liveness, ..Default::default() };
        Ok(Response::new(v1::ListNodesResponse { nodes: vec![node] }))
    }

    async fn list_leases(
        &self,
        _: Request<v1::ListLeasesRequest>,
    ) -> Answer<v1::ListLeasesResponse> {
        Ok(Response::new(v1::ListLeasesResponse { leases: vec![lease()] }))
    }

    async fn acquire_lease(
        &self,
        _: Request<v1::AcquireLeaseRequest>,
    ) -> Answer<v1::AcquireLeaseResponse> {
        Ok(Response::new(v1::AcquireLeaseResponse { lease: Some(lease()), volume: None }))
    }

    async fn reveal_lease_secrets(
        &self,
        _: Request<v1::RevealLeaseSecretsRequest>,
    ) -> Answer<v1::RevealLeaseSecretsResponse> {
        Ok(Response::new(secrets()))
    }
}

#[test]
fn only_the_command_that_attaches_a_host_prints_its_secrets() {
    assert_eq!(to_value(secrets()).unwrap(), json!({}));
    let node = Node::serve(WithSecrets);
    let attached = done(&node, "volume attach db --host host-1 -o json");
    let released = json!({"nvme": {"host_secret": SECRET, "controller_secret": SECRET}});
    assert_contains(&serde_json::from_str(&attached).unwrap(), &released, "");
    for line in ["volume show db", "lease list", "node list", "support-bundle"] {
        for format in ["table", "json"] {
            let run = crate::ballastctl(&node.url(), &format!("{line} -o {format}"));
            assert!(run.code == 0 && !(run.out + &run.err).contains(SECRET), "{line}");
        }
    }
}
