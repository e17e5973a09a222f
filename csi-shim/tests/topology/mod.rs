//! `allowedTopologies`, against a stand-in for Kubernetes' API. A claim has the class of its name.

use std::collections::BTreeSet;
use std::path::Path;

use ballast_kubernetes::Kubernetes;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

use super::*;

const ALL: [&str; 3] = ["node-1", "node-2", "node-3"];

fn reply(path: &str) -> (u16, Value) {
    let rows = |names: &[&str]| {
        let rows: Vec<Value> = names.iter().map(|name| json!({"cells": [name]})).collect();
        (200, json!({"rows": rows}))
    };
    match path
        .trim_end_matches("&includeObject=None")
        .rsplit(['/', '='])
        .next()
        .expect("a last part")
    {
        claim if path.contains("claims/") => (200, json!({"spec": {"storageClassName": claim}})),
        "zone+in+%28some%29" => rows(&["node-2", "node-3", "worker"]),
        "zone+in+%28all%29" => rows(&ALL),
        "zone+in+%28workers%29" => rows(&["worker"]),
        "plain" => (200, json!({})),
        "forbidden" => (403, json!({})),
        "expired" => (401, json!({})),
        "busy" => (429, json!({})),
        class => {
            let term = json!({"matchLabelExpressions": [{"key": "zone", "values": [class]}]});
            (200, json!({"allowedTopologies": [term]}))
        }
    }
}

async fn on_kubernetes() -> (Fake, ControllerService) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (mut stream, mut head) = (BufReader::new(stream), String::new());
            while stream.read_line(&mut head).await.unwrap() > 2 {}
            assert!(head.contains("authorization: Bearer example\r\n"), "{head}");
            let (status, body) = reply(head.split(' ').nth(1).unwrap());
            stream
                .write_all(format!("HTTP/1.0 {status} -\r\n\r\n{body}").as_bytes())
                .await
                .unwrap();
        }
    });
    let account =
        Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("account-{}", std::process::id()));
    std::fs::create_dir_all(&account).unwrap();
    std::fs::write(account.join("token"), "example").unwrap();
    let (fake, controller) = controller().await;
    (fake, controller.with_kubernetes(Some(Kubernetes::new(url, account))))
}

fn terms(hosts: &[&str]) -> Vec<Topology> {
    let segments = |host: &&str| [(NODE_TOPOLOGY_KEY.to_owned(), (*host).to_owned())].into();
    hosts.iter().map(|host| Topology { segments: segments(host) }).collect()
}

fn claim(name: &str, class: &str, hosts: &[&str]) -> CreateVolumeRequest {
    let about = [("name", class), ("namespace", "default")];
    let about =
        about.map(|(key, value)| (format!("csi.storage.k8s.io/pvc/{key}"), value.to_owned()));
    let requirement = TopologyRequirement { requisite: terms(hosts), preferred: terms(hosts) };
    let accessibility_requirements = Some(requirement);
    CreateVolumeRequest { parameters: about.into(), accessibility_requirements, ..wanted(name) }
}

async fn affinity(controller: &ControllerService, call: CreateVolumeRequest) -> Vec<Topology> {
    let answer = controller.create_volume(request(call)).await.expect("created");
    answer.into_inner().volume.expect("a volume").accessible_topology
}

#[tokio::test]
async fn the_class_decides_whether_the_same_requisite_restricts() {
    let (fake, controller) = on_kubernetes().await;
    assert_eq!(affinity(&controller, claim("a", "plain", &ALL)).await, []);
    for _repeated_call in 0..2 {
        assert_eq!(affinity(&controller, claim("b", "all", &ALL)).await, terms(&ALL));
    }
    assert!(fake.last_created().preferred_nodes.is_empty());
}

#[tokio::test]
async fn replicas_prefer_allowed_storage_nodes_and_not_always_the_same() {
    let (fake, controller) = on_kubernetes().await;
    let (hosts, mut orders) = (["node-3", "worker", "node-2"], BTreeSet::new());
    for number in 0..8 {
        affinity(&controller, claim(&format!("spread-{number}"), "some", &hosts)).await;
        orders.insert(fake.last_created().preferred_nodes.join(" "));
        let mut local = claim(&format!("local-{number}"), "some", &hosts);
        local.parameters.insert("placement".to_owned(), "local".to_owned());
        affinity(&controller, local).await;
        assert_eq!(fake.last_created().preferred_nodes, ["node-3", "node-2"]);
    }
    assert_eq!(Vec::from_iter(orders), ["node-2 node-3", "node-3 node-2"]);
    assert_eq!(affinity(&controller, claim("a", "workers", &["worker"])).await, terms(&["worker"]));
    assert!(fake.last_created().preferred_nodes.is_empty());
}

#[tokio::test]
async fn a_busy_api_delays_a_volume_and_an_unknowable_class_restricts_nothing() {
    let (fake, controller) = on_kubernetes().await;
    for class in ["busy", "expired"] {
        assert_eq!(create_code(&controller, claim("a", class, &ALL)).await, Code::Unavailable);
    }
    assert_eq!(fake.asked(), 0);
    assert_eq!(affinity(&controller, claim("b", "forbidden", &ALL)).await, []);
    let nameless = CreateVolumeRequest { parameters: BTreeMap::new(), ..claim("c", "all", &ALL) };
    assert_eq!(affinity(&controller, nameless).await, []);
    assert_eq!(affinity(&controller.with_kubernetes(None), claim("d", "all", &ALL)).await, []);
}
