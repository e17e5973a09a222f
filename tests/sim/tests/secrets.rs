//! NVMe hosts without TLS prove their lease's secret, and whoever fails disturbs nobody.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ballast_block::NodeId;
use ballast_cluster::LeaseMode;
use ballast_cluster::security::Traffic;
use ballast_env::planted::PlantedBug;
use ballast_nvme_tcp::authentication::{Challenge, REQUIRED, Side};
use ballast_nvme_tcp::host::{Completion, Habits, Request};
use ballast_nvme_tcp::names::{DISCOVERY, Subsystem, host_nqn};
use ballast_nvme_tcp::{Connect, Status};
use ballast_secure::at_rest::{Keyring, WrappingKey};
use ballast_secure::{LeaseSecrets, NVME_KEY};
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::host::nvme::portal;
use ballast_sim::host::nvme_queue::Queue;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};

use crate::nvme_device::leased;
use crate::security::revoke;
use crate::tier::seeds;

const NODE: NodeId = NodeId(1);

fn sizes() -> Sizes {
    Sizes { tls: true, ..Sizes::default() }.with_snapshots(true)
}

fn give(ring: &Keyring, versions: &[u8]) {
    let key = |&nth: &u8| Arc::new(WrappingKey::new(NVME_KEY, nth.into(), &[100 + nth; 32]));
    ring.set(versions.iter().map(key).collect(), Vec::new());
}

fn secrets(version: u8, connect: &Connect) -> LeaseSecrets {
    let ring = Keyring::default();
    give(&ring, &[version]);
    LeaseSecrets::all(&ring, &connect.subsystem).remove(0)
}

/// A lease's holder that has no certificate.
struct Host<'a> {
    scene: &'a Scene,
    host: ScriptHost,
    connect: Connect,
}

impl Host<'_> {
    async fn new(scene: &Scene) -> Host<'_> {
        let host = leased(scene, LeaseMode::SingleNodeWriter).await;
        scene.world.keyring().give(host.id(), None);
        let volume = scene.node(NODE).control().find_volume(&volume_name(0)).unwrap().id;
        let subsystem = Subsystem { volume, lease: host.epoch() }.to_string();
        let name = host_nqn(&format!("host-{}", host.id().0));
        let connect =
            Connect { subsystem, host: name, controller: None, keep_alive: Duration::ZERO };
        Host { scene, host, connect }
    }

    async fn run(&self, queue: &Rc<Queue>, request: Request) -> Result<Completion, Option<Status>> {
        let queue = queue.clone();
        let done = self.host.does(|_| async move { queue.run(request).await });
        let done = done.within(5_000).await.expect("it is answered or closed").ok_or(None)?;
        if done.status == Status::SUCCESS { Ok(done) } else { Err(Some(done.status)) }
    }

    /// Returns the queue, and its controller.
    async fn challenged(&self, connect: &Connect) -> Result<(Rc<Queue>, u16), Option<Status>> {
        let address = portal(&self.scene.ballast.nbd_address(NODE));
        let open = self
            .host
            .does(|env| async move { Queue::open(&env, &address, Habits::default()).await });
        let queue = Rc::new(open.within(5_000).await.flatten().unwrap());
        let result = self.run(&queue, Request::connect(connect, true)).await?.result;
        assert_ne!(result & REQUIRED, 0);
        Ok((queue, result as u16))
    }

    async fn open(
        &self,
        controller: Option<u16>,
        secrets: &LeaseSecrets,
    ) -> Result<(Rc<Queue>, u16), Option<Status>> {
        let connect = Connect { controller, ..self.connect.clone() };
        let (queue, id) = self.challenged(&connect).await?;
        let fetch = async || {
            self.run(&queue, Request::authentication_message())
                .await
                .map(|it| it.challenge().unwrap())
        };
        self.run(&queue, Request::negotiate(7)).await?;
        let response = secrets.host.sign(&fetch().await?.signed_by(Side::Host, 7, &connect));
        let own = Challenge { value: [9; 32], sequence: 1 };
        self.run(&queue, Request::reply(7, response, Some(own))).await?;
        let signed = own.signed_by(Side::Controller, 7, &connect);
        assert!(secrets.controller.has_signed(&signed, &fetch().await?.value));
        self.run(&queue, Request::success(7)).await?;
        Ok((queue, id))
    }

    async fn enabled(&self, secrets: &LeaseSecrets) -> (Rc<Queue>, u16) {
        let (admin, id) = self.open(None, secrets).await.unwrap();
        self.run(&admin, Request::enable(true)).await.unwrap();
        (admin, id)
    }
}

async fn strangers_try_the_owners_names(scene: Scene) {
    let (host, ring) = (Host::new(&scene).await, scene.ballast.keys().of(NODE));
    let (right, refused) = (secrets(1, &host.connect), Some(Some(Status::NOT_AUTHENTICATED)));
    assert_eq!(host.open(None, &right).await.err(), Some(Some(Status::BUSY)), "there is no key");
    give(&ring, &[1]);
    let (_admin, id) = host.enabled(&right).await;
    let another_lease =
        Connect { subsystem: host.connect.subsystem.clone() + "0", ..host.connect.clone() };
    let wrong = [secrets(2, &host.connect), secrets(1, &another_lease)];
    assert_eq!(host.open(Some(id), &wrong[0]).await.err(), refused);
    let (io, _) = host.open(Some(id), &right).await.unwrap();
    for wrong in &wrong {
        assert_eq!(host.open(None, wrong).await.err(), refused);
    }
    let (unproven, _) = host.challenged(&host.connect).await.unwrap();
    assert_eq!(host.run(&unproven, Request::enable(true)).await.err(), refused);
    let discovery = Connect { subsystem: DISCOVERY.to_owned(), ..host.connect.clone() };
    assert!(host.challenged(&discovery).await.is_err());
    let (silent, _) = host.challenged(&host.connect).await.unwrap();
    assert!(host.run(&io, Request::flush()).await.is_ok(), "a stranger has ended the path");
    scene.world.sleep_ms(22_000).await;
    assert_eq!(host.run(&silent, Request::negotiate(1)).await.err(), Some(None), "it is closed");
    assert_eq!(scene.ballast.security(NODE).refusals(Traffic::Hosts), 7);
}

#[test]
fn a_wrong_secret_is_refused_and_ends_no_path() {
    seeds(2).for_each(|seed| play(seed, sizes(), None, strangers_try_the_owners_names));
    let bug = PlantedBug::SupersededByStranger;
    fails(sizes(), bug, "a stranger has ended the path", strangers_try_the_owners_names);
}

#[test]
fn a_secret_counts_until_its_key_is_removed_or_its_host_revoked() {
    let script = async |scene: Scene| {
        let (host, ring) = (Host::new(&scene).await, scene.ballast.keys().of(NODE));
        let [old, new] = [1, 2].map(|version| secrets(version, &host.connect));
        give(&ring, &[1, 2]);
        host.enabled(&old).await;
        give(&ring, &[2]);
        assert!(host.open(None, &old).await.is_err());
        let (admin, _) = host.enabled(&new).await;
        revoke(&scene, &format!("host/host-{}", host.host.id().0)).await.unwrap();
        scene.world.sleep_ms(500).await;
        assert_eq!(host.run(&admin, Request::keep_alive()).await.err(), Some(None));
        assert_eq!(host.open(None, &new).await.err(), Some(Some(Status::BUSY)));
    };
    seeds(2).for_each(|seed| play(seed, sizes(), None, script));
}
