//! The parameter `disks` of a StorageClass.

use super::*;

#[tokio::test]
async fn a_class_of_disks_is_passed_on_and_limits_the_capacity() {
    let (fake, controller) = controller().await;
    let of = |class: &str| {
        BTreeMap::from(
            [("disks", class), ("replicas", "1")].map(|(k, v)| (k.to_owned(), v.to_owned())),
        )
    };
    let mut capacities = Vec::new();
    for class in ["ssd", "hdd", "nvme"] {
        let call = GetCapacityRequest { parameters: of(class), ..Default::default() };
        capacities.push(
            controller.get_capacity(request(call)).await.unwrap().get_ref().available_capacity,
        );
    }
    assert_eq!(capacities[0] * 2, capacities[1]);
    assert!(capacities[2] > 1 << 40, "CreateVolume says that there are no such disks");
    for (name, class, code) in
        [("a", "ssd", Code::Ok), ("a", "ssd", Code::Ok), ("a", "hdd", Code::AlreadyExists)]
    {
        let call = CreateVolumeRequest { parameters: of(class), ..wanted(name) };
        assert_eq!(create_code(&controller, call).await, code, "{name} on {class}");
        assert_eq!(fake.last_created().disks, "ssd");
    }
}
