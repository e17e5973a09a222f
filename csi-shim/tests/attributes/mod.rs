//! The parameters of classes, and volume health.

use ballast_api::v1::{self as api, Effect};

use super::*;

fn map(pairs: &str) -> BTreeMap<String, String> {
    pairs
        .split(' ')
        .filter_map(|pair| pair.split_once('='))
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

/// The old form and the new one.
async fn health(controller: &ControllerService, volume: &Volume) -> (bool, String) {
    let volume_id = volume.volume_id.clone();
    let old = controller.controller_get_volume(request(ControllerGetVolumeRequest {
        volume_id: volume_id.clone(),
    }));
    let old = old.await.unwrap().into_inner().status.unwrap().volume_condition.unwrap();
    let new = request(ControllerGetVolumeHealthRequest { volume_id, ..Default::default() });
    let new = controller
        .controller_get_volume_health(new)
        .await
        .unwrap()
        .into_inner()
        .volume_health
        .unwrap();
    let all = controller.controller_list_volume_health(request(Default::default())).await.unwrap();
    assert_eq!(all.get_ref().entries.contains(&new), old.abnormal);
    (
        old.abnormal,
        new.health_statuses
            .iter()
            .map(|entry| format!("{:?} {}", entry.status(), entry.reason))
            .collect(),
    )
}

pub async fn works(
    controller: &ControllerService,
    capability: Capability,
    volume: &Volume,
) -> bool {
    match capability {
        Capability::ModifyVolume => {
            let (volume_id, mutable_parameters) = (volume.volume_id.clone(), map("iops=100"));
            let call = ControllerModifyVolumeRequest {
                volume_id,
                mutable_parameters,
                ..Default::default()
            };
            controller.controller_modify_volume(request(call)).await.is_ok()
        }
        Capability::VolumeCondition
        | Capability::GetVolumeHealth
        | Capability::ListVolumeHealth => {
            let (is_abnormal, why) = health(controller, volume).await;
            is_abnormal != why.is_empty()
        }
        other => snapshots::works(controller, other, volume).await,
    }
}

#[tokio::test]
async fn only_the_word_that_all_is_well_is_health() {
    use api::VolumeHealth::{Ok, Unavailable, Unspecified};
    let (fake, controller) = controller().await;
    let volume = create(&controller, "db").await;
    let one = |effect: Effect, code: &str| {
        vec![api::VolumeCondition {
            effect: effect.into(),
            code: code.into(),
            message: "why".into(),
        }]
    };
    for (said, conditions, expected) in [
        (Ok, vec![], ""),
        (Ok, one(Effect::DataLoss, "blocks-damaged"), "DataLoss BlocksDamaged"),
        (Ok, one(Effect::Inaccessible, "writes-wait"), "Inaccessible WritesWait"),
        (
            Unavailable,
            one(Effect::Inaccessible, "volume-unavailable"),
            "Inaccessible VolumeUnavailable",
        ),
        (Unavailable, vec![], "Degraded HealthUnknown"),
        (Unspecified, vec![], "Degraded HealthUnknown"),
    ] {
        fake.report(said, &conditions);
        assert_eq!(health(&controller, &volume).await, (!expected.is_empty(), expected.to_owned()));
    }
}

#[tokio::test]
async fn a_class_from_a_cloud_is_told_all_counterparts_at_once() {
    let (fake, controller) = controller().await;
    for (class, counterparts) in [
        ("type=io2 iopsPerGB=50 kmsKeyId=k", ["use disks", "use iopsPerGiB", "use encryptionKey"]),
        (
            "skuname=P DiskIOPSReadWrite=1 DiskMBpsReadWrite=1",
            ["use disks", "use iops", "use throughput"],
        ),
        (
            "replication-type=r zones=a colour=red",
            ["use replicas", "use the StorageClass's", "remove it"],
        ),
    ] {
        let call = CreateVolumeRequest { parameters: map(class), ..wanted("db") };
        let refusal = controller.create_volume(request(call)).await.unwrap_err();
        assert_eq!((refusal.code(), fake.asked()), (Code::InvalidArgument, 0));
        let said = refusal.message().replace(" is unknown", "");
        for (name, counterpart) in class.split([' ', '=']).step_by(2).zip(counterparts) {
            assert!(said.contains(&format!("{name:?}: {counterpart}")), "{said}");
        }
    }
}
