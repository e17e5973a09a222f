//! A join token never enrols more machines than it grants, and yields nothing of another CA.

use std::collections::{BTreeMap, BTreeSet};

use ballast_api::{rpc, v1 as api};
use ballast_block::NodeId;
use ballast_cluster::tokens::TokenError;
use ballast_cluster::{Code, Error};
use ballast_node::security::{Caller, Signer};
use ballast_secure::Key;
use ballast_sim::ballast::Sizes;
use ballast_sim::machine::{Crash, MachineOptions};
use ballast_sim::scene::{Scene, play};
use ballast_sim::tls::LONG;
use futures_util::future::{join, join_all};

use crate::tier::seeds;

fn sizes() -> Sizes {
    Sizes { tls: true, ..Sizes::default() }.with_snapshots(true)
}

fn give_signer(scene: &Scene, id: NodeId) {
    let (authority, nvme_keys) = (scene.world.keyring().signing_authority(), BTreeMap::new());
    scene.ballast.security(id).set_signer(Some(Signer { authority, nvme_keys }));
}

fn token(scene: &Scene, name: &str) -> Caller {
    let files = scene.world.keyring().issue(&format!("token/{name}"), 0, LONG);
    Caller::Certified(files.certified().unwrap())
}

fn request(key: &Key) -> api::EnrollRequest {
    let (signing_request, secret) = (key.request().unwrap(), key.enrolment_secret(1));
    api::EnrollRequest { signing_request, secret, ..Default::default() }
}

async fn enroll(
    scene: &Scene,
    through: NodeId,
    caller: &Caller,
    request: api::EnrollRequest,
) -> Result<api::EnrollResponse, Error> {
    scene.ballast.serve_as::<rpc::Enroll>(&scene.world, through, caller.clone(), request).await
}

#[test]
fn racing_machines_and_dying_nodes_never_exceed_a_tokens_uses() {
    for seed in seeds(4) {
        play(seed, sizes(), None, async |scene: Scene| {
            let (nodes, caller) = (scene.nodes(), token(&scene, "host.2.1.web"));
            nodes.iter().for_each(|&id| give_signer(&scene, id));
            let keys = [(); 6].map(|()| Key::generate().unwrap());
            let machine = async |number: usize| {
                let rng = scene.world.rng("machine", number as u64);
                // The last answer is a repeat, after any lost one.
                let mut answers = Vec::new();
                while answers.len() < 2 {
                    scene.world.sleep_ms(rng.below(40)).await;
                    let through = nodes[rng.below(3) as usize];
                    match enroll(&scene, through, &caller, request(&keys[number])).await {
                        Err(error) if error.code == Code::Unavailable => {}
                        Err(error) if error.is(TokenError::TOKEN_USED_UP) => answers.push(false),
                        answer => answers.push(answer.map(|_| true).unwrap()),
                    }
                }
                assert_eq!(answers[0], answers[1], "a repeat has another result");
                answers[0]
            };
            let faults = async {
                let rng = scene.world.rng("faults", 0);
                for &id in &nodes {
                    scene.world.sleep_ms(rng.below(30)).await;
                    scene.machine(id).crash(Crash::Kill);
                    scene.start_node(id);
                    scene.until("it is back", || scene.is_ready(id)).await;
                    give_signer(&scene, id);
                }
            };
            let (enrolled, ()) = join(join_all((0..keys.len()).map(machine)), faults).await;
            let winners = BTreeSet::from_iter((0..keys.len()).filter(|&number| enrolled[number]));
            assert_eq!(winners.len(), 2, "seed {seed}");

            let public = request(&keys[*winners.first().unwrap()]).signing_request;
            let copied = api::EnrollRequest {
                signing_request: public,
                ..request(&Key::generate().unwrap())
            };
            let refusal = enroll(&scene, nodes[0], &caller, copied).await.unwrap_err();
            assert!(refusal.is(TokenError::TOKEN_USED_UP), "a public key is no proof: {refusal}");
        });
    }
}

#[test]
fn only_a_token_of_the_nodes_own_ca_gets_an_answer() {
    play(0, sizes(), None, async |scene: Scene| {
        let (first, old) = (NodeId(1), token(&scene, "admin.1.1.eve"));
        scene.world.keyring().add_authority(scene.ballast.cluster());
        give_signer(&scene, first);
        let key = Key::generate().unwrap();
        let refusal = enroll(&scene, first, &old, request(&key)).await.unwrap_err();
        assert_eq!(refusal.reason.as_str(), "NO_CA_KEY");
        let refusal = enroll(&scene, first, &Caller::Local, request(&key)).await.unwrap_err();
        assert_eq!(refusal.code, Code::PermissionDenied);
        let answer = enroll(&scene, first, &token(&scene, "admin.1.2.ops"), request(&key)).await;
        assert_eq!(answer.unwrap().node, None, "a client never gets the CA's key");

        let (caller, wall_ms) = (
            token(&scene, "node.1.3.n9"),
            MachineOptions::default().wall_start_ms + scene.world.now_ms(),
        );
        let as_node = async || {
            let request = api::EnrollRequest { wall_ms, ..request(&key) };
            enroll(&scene, first, &caller, request).await.unwrap().node
        };
        assert!(as_node().await.is_some());
        crate::security::revoke(&scene, "node/n9").await.unwrap();
        assert_eq!(as_node().await, None, "nor does a barred node, by a repeat");
    });
}
