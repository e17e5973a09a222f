//! Who gets in, and that neither a certificate nor a rule ever costs data.

use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::{BlockRange, ClusterId, NodeId};
use ballast_cluster::security::Traffic;
use ballast_cluster::{LeaseMode, LeaseOwner};
use ballast_control::{Admitted, Node};
use ballast_env::planted::PlantedBug;
use ballast_node::security::Caller;
use ballast_secure::Identity;
use ballast_sim::admin::lease_request;
use ballast_sim::ballast::{Sizes, volume_name};
use ballast_sim::machine::{Crash, MachineOptions};
use ballast_sim::oracle::Outcome;
use ballast_sim::scene::{Scene, ScriptHost, fails, play};
use ballast_sim::tls::LONG;

use crate::nvme_device::{Device, leased};
use crate::tier::seeds;

const FIRST: NodeId = NodeId(1);
const THIRD: NodeId = NodeId(3);

fn sizes(tls: bool) -> Sizes {
    Sizes { tls, ..Sizes::default() }.with_snapshots(true)
}

fn holds(sizes: Sizes, script: impl AsyncFn(Scene)) {
    seeds(2).for_each(|seed| play(seed, sizes, None, |scene| script(scene)));
}

fn block(number: u64) -> BlockRange {
    BlockRange::new(number, 1)
}

fn now(scene: &Scene) -> u64 {
    (MachineOptions::default().wall_start_ms + scene.world.now_ms()) / 1000
}

fn give(scene: &Scene, machine: NodeId, identity: &str) {
    let keyring = scene.world.keyring();
    keyring.give(machine, Some(keyring.issue(identity, now(scene), LONG)));
}

fn identity_of(host: &ScriptHost) -> String {
    format!("host/host-{}", host.id().0)
}

async fn writer(scene: &Scene) -> ScriptHost {
    let host = leased(scene, LeaseMode::SingleNodeWriter).await;
    give(scene, host.id(), &identity_of(&host));
    host
}

fn restart(scene: &Scene, id: NodeId) {
    scene.machine(id).crash(Crash::Kill);
    scene.start_node(id);
}

async fn restart_in_turn(scene: &Scene, host: &ScriptHost, before: impl Fn(NodeId)) {
    for id in scene.nodes() {
        before(id);
        restart(scene, id);
        scene.until("it is back", || scene.is_ready(id)).await;
        host.attach(id).await;
        host.must_write(block(id.0.into())).await;
        scene.level().await;
    }
}

fn plain(scene: &Scene, traffic: Traffic) -> u32 {
    let of = |id| Some(scene.ballast.security(id).report(0).plain.get(traffic.name())?.connections);
    scene.nodes().into_iter().filter_map(of).sum()
}

async fn require(scene: &Scene, traffic: Traffic, on: bool) {
    let ask = async move |it: Node| it.control().require_tls(traffic, on).await;
    scene.ask(FIRST, ask).await.unwrap();
    scene.world.sleep_ms(500).await;
}

pub async fn revoke(scene: &Scene, identity: &str) -> Result<(), String> {
    let identity: Identity = identity.parse().unwrap();
    let ask = async move |it: Node| it.control().revoke(&identity).await;
    scene.ask(FIRST, ask).await.map_err(|error| error.to_string())
}

/// Readmits the certificate that a machine has been given.
async fn readmit(scene: &Scene, machine: NodeId) {
    let own = scene.world.keyring().of_host(machine).unwrap().own();
    let admitted = Some(Admitted::Key(own.key));
    let ask = async move |it: Node| it.control().readmit(&own.identity, admitted).await;
    assert_eq!(scene.ask(FIRST, ask).await, Ok(true));
    scene.world.sleep_ms(500).await;
}

#[test]
fn a_plain_cluster_migrates_and_goes_back() {
    holds(Sizes { shards: 2, volumes: 2, ..sizes(false) }, async |scene: Scene| {
        let (keyring, host, old) = (scene.world.keyring(), scene.host(), scene.host());
        keyring.add_authority(scene.ballast.cluster());
        restart_in_turn(&scene, &host, |id| give(&scene, id, &format!("node/n{}", id.0))).await;
        scene.until("all links have TLS", || plain(&scene, Traffic::Peers) == 0).await;
        assert_eq!(plain(&scene, Traffic::Hosts), 1);
        require(&scene, Traffic::Peers, true).await;
        require(&scene, Traffic::Hosts, true).await;
        assert_ne!(host.write(block(9)).within(5_000).await, Some(Outcome::Done), "it is closed");
        let refusal = old.open(THIRD, &volume_name(0)).await.unwrap_err();
        assert!(refusal.contains("0x80000005") && refusal.contains("requires TLS"), "{refusal}");

        keyring.forbid_plain_text(true);
        give(&scene, host.id(), "admin/a");
        restart_in_turn(&scene, &host, drop).await;
        keyring.forbid_plain_text(false);

        require(&scene, Traffic::Hosts, false).await;
        require(&scene, Traffic::Peers, false).await;
        keyring.give(host.id(), None);
        restart_in_turn(&scene, &host, |id| keyring.give(id, None)).await;
        scene.end().await;
    });
}

#[test]
fn plain_text_on_a_wire_is_noticed() {
    fails(sizes(false), None, "in plain text", async |scene: Scene| {
        scene.world.keyring().forbid_plain_text(true);
        let host = scene.host();
        host.attach(FIRST).await;
        host.write(block(1)).within(1_000).await;
    });
}

async fn another_host_knows_the_epoch(scene: Scene, by_nvme: bool) {
    let owner = writer(&scene).await;
    give(&scene, owner.id(), "host/other");
    if by_nvme {
        // It sends the owner's name in its Connect.
        let device = Device::of(&scene, owner).await;
        scene.world.sleep_ms(3_000).await;
        assert_eq!(device.open(), [], "another host is let in");
    } else {
        assert!(!owner.can_attach(FIRST).await, "another host is let in");
        assert!(!owner.can_attach_reader(FIRST).await, "it needs a lease");
    }
    assert!(scene.ballast.security(FIRST).refusals(Traffic::Hosts) > 0);
    let device = Device::of(&scene, writer(&scene).await).await;
    device.must_write(7, 5_000, "with its own certificate").await;
}

#[test]
fn a_host_opens_only_its_own_leases() {
    for by_nvme in [false, true] {
        let script = move |scene| another_host_knows_the_epoch(scene, by_nvme);
        holds(sizes(true), script);
        fails(sizes(true), PlantedBug::AnyHostsLease, "another host is let in", script);
    }
}

#[test]
fn a_host_opens_no_volume_without_a_lease_even_where_others_may() {
    holds(sizes(true), async |scene: Scene| {
        let host = scene.host();
        give(&scene, host.id(), &identity_of(&host));
        assert!(!host.can_attach(FIRST).await);
        let device = Device::of(&scene, host).await;
        scene.world.sleep_ms(3_000).await;
        assert_eq!(device.open(), []);
        Device::of(&scene, scene.host()).await.must_write(1, 5_000, "as an administrator").await;
    });
}

async fn stays_out(scene: &Scene, id: NodeId, what: &str) {
    restart(scene, id);
    scene.world.sleep_ms(5_000).await;
    assert!(!scene.is_ready(id), "{what} is let in");
}

async fn a_node_has_a_wrong_certificate(scene: Scene) {
    let keyring = scene.world.keyring();
    give(&scene, THIRD, "node/n2");
    stays_out(&scene, THIRD, "another node's certificate").await;
    keyring.give(THIRD, None);
    stays_out(&scene, THIRD, "no certificate").await;
    let own = keyring.issue("node/n3", 0, LONG);
    for cluster in [scene.ballast.cluster(), ClusterId::from_bytes([9; 16])] {
        keyring.add_authority(cluster);
        give(&scene, THIRD, "node/n3");
        stays_out(&scene, THIRD, "another CA's certificate").await;
    }
    keyring.give(THIRD, Some(own));
    restart(&scene, THIRD);
    scene.until("it is back", || scene.is_ready(THIRD)).await;
}

#[test]
fn a_node_needs_its_own_certificate_of_its_own_cluster() {
    holds(sizes(true), a_node_has_a_wrong_certificate);
    let bug = PlantedBug::AnyNodesCertificate;
    fails(sizes(true), bug, "another node's certificate is let in", a_node_has_a_wrong_certificate);
}

#[test]
fn a_revoked_host_is_cut_off_until_it_is_readmitted_with_a_new_certificate() {
    holds(sizes(true), async |scene: Scene| {
        let host = writer(&scene).await;
        host.attach(THIRD).await;
        host.must_write(block(1)).await;
        let (name, keyring) = (identity_of(&host), scene.world.keyring());
        // Its issuer's clock was an hour ahead.
        let stolen = keyring.issue(&name, now(&scene) + 3600, LONG);
        revoke(&scene, &name).await.unwrap();
        scene.world.sleep_ms(500).await;
        assert_ne!(host.write(block(2)).within(5_000).await, Some(Outcome::Done));
        give(&scene, host.id(), &name);
        assert!(!host.can_attach(THIRD).await, "the bar covers new certificates");
        readmit(&scene, host.id()).await;
        host.attach(THIRD).await;
        host.must_write(block(3)).await;
        keyring.give(host.id(), Some(stolen));
        assert!(!host.can_attach(THIRD).await, "the old one stays void");
        scene.end().await;
    });
}

#[test]
fn a_revoked_node_gets_no_data_and_the_majority_is_never_revoked() {
    holds(sizes(true), async |scene: Scene| {
        let host = writer(&scene).await;
        revoke(&scene, "node/n3").await.unwrap();
        assert!(revoke(&scene, "node/n2").await.unwrap_err().contains("lose its majority"));
        host.attach(FIRST).await;
        let before = scene.last_index(THIRD);
        host.must_write(block(1)).await;
        scene.world.sleep_ms(2_000).await;
        assert_eq!(scene.last_index(THIRD), before);
        let keyring = scene.world.keyring();
        let new = keyring.issue("node/n3", 0, LONG);
        keyring.give(THIRD, Some(new.clone()));
        readmit(&scene, THIRD).await;
        give(&scene, THIRD, "node/n3");
        stays_out(&scene, THIRD, "another key").await;
        keyring.give(THIRD, Some(new));
        restart(&scene, THIRD);
        scene.end().await;
    });
}

#[test]
fn all_restart_with_expired_certificates_and_only_administrators_need_new_ones() {
    holds(sizes(true), async |scene: Scene| {
        let (keyring, host, admin) = (scene.world.keyring(), writer(&scene).await, scene.host());
        let expire =
            |id, name: &str| keyring.give(id, Some(keyring.issue(name, 0, Duration::ZERO)));
        expire(host.id(), &identity_of(&host));
        expire(admin.id(), "admin/a");
        for id in scene.nodes() {
            expire(id, &format!("node/n{}", id.0));
            scene.machine(id).set_wall_start(1 << 40);
            restart(&scene, id);
        }
        host.attach(THIRD).await;
        host.must_write(block(1)).await;
        assert!(!admin.can_attach_reader(THIRD).await, "it has no lease of its own");
        let caller = Caller::Certified(keyring.of_host(admin.id()).unwrap().own());
        let asked = scene.ballast.security(THIRD).check(Traffic::Admin, &caller, 1 << 40);
        assert!(asked.unwrap_err().to_string().contains("has expired"));
        scene.end().await;
    });
}

/// Whether `admin/a` opens a lease of `owner`, with a certificate that ends so many seconds after
/// the grant and has expired since.
async fn opens_expired(scene: &Scene, owner: LeaseOwner, ends_after: i64, by_nvme: bool) -> bool {
    let (keyring, host) = (scene.world.keyring(), scene.host());
    // The clocks begin at 0, and the certificate may have to end before the grant.
    scene.world.sleep_ms(10_000).await;
    let lifetime = Duration::from_secs(now(scene).strict_add_signed(ends_after));
    keyring.give(host.id(), Some(keyring.issue("admin/a", 0, lifetime)));
    let (name, mode) = (format!("host-{}", host.id().0), LeaseMode::SingleNodeWriter);
    let ask = lease_request(&name, mode, true);
    let grant = async move |it: Node| {
        let volume = it.control().find_volume(&volume_name(0))?.id;
        it.control().acquire_lease(volume, owner, &ask).await
    };
    scene.ask(FIRST, grant).await.unwrap();
    assert!(host.take_lease(FIRST, mode, false, 10_000).await, "it has that lease already");
    scene.world.sleep_ms(8_000).await;
    if !by_nvme {
        return host.can_attach(THIRD).await;
    }
    let device = Device::of(scene, host).await;
    scene.world.sleep_ms(3_000).await;
    !device.open().is_empty()
}

#[test]
fn an_expired_administrator_opens_only_the_devices_that_it_has_mapped() {
    let admin = |name: &str| LeaseOwner::Admin(format!("admin/{name}"));
    let cases = [
        (admin("a"), 5, true),
        (admin("a"), -5, false),
        (admin("b"), 5, false),
        (LeaseOwner::Nobody, 5, false),
        (LeaseOwner::Unknown, 5, true),
        (LeaseOwner::Unknown, -5, false),
    ];
    for by_nvme in [false, true] {
        for (owner, ends_after, opens) in cases.clone() {
            play(0, sizes(true), None, async |scene| {
                let opened = opens_expired(&scene, owner.clone(), ends_after, by_nvme).await;
                assert_eq!(opened, opens, "{owner:?}, {ends_after} s, by NVMe: {by_nvme}");
            });
        }
    }
}

/// Whether the holder of `identity` still writes after its certificate has expired, through the
/// connection that it has opened before. With an `owner`, it has a lease.
async fn writes_on(scene: &Scene, identity: &str, owner: Option<LeaseOwner>, nvme: bool) -> bool {
    let (keyring, host) = (scene.world.keyring(), scene.host());
    let (name, mode) = (format!("host-{}", host.id().0), LeaseMode::SingleNodeWriter);
    let lifetime = Duration::from_secs(now(scene) + 10);
    let files = keyring.issue(&identity.replace("NAME", &name), 0, lifetime);
    keyring.give(host.id(), Some(files));
    if let Some(owner) = owner {
        let ask = lease_request(&name, mode, false);
        let grant = async move |it: Node| {
            let volume = it.control().find_volume(&volume_name(0))?.id;
            it.control().acquire_lease(volume, owner, &ask).await
        };
        scene.ask(FIRST, grant).await.unwrap();
        assert!(host.take_lease(FIRST, mode, false, 10_000).await, "it has that lease already");
    }
    let until = |second| scene.until("it is time", move || now(scene) >= second);
    let (last, after) = (lifetime.as_secs() - 1, lifetime.as_secs() + 3);
    if nvme {
        let device = Device::of(scene, host).await;
        until(last).await;
        device.must_write(1, 500, "within its dates").await;
        until(after).await;
        return device.write(2, 3_000).await.is_some_and(|it| it.is_ok());
    }
    host.attach(THIRD).await;
    until(last).await;
    host.must_write(block(1)).await;
    until(after).await;
    host.write(block(2)).within(3_000).await == Some(Outcome::Done)
}

#[test]
fn an_open_connection_ends_with_its_certificate_where_a_new_one_would_be_refused() {
    let admin = |name: &str| Some(LeaseOwner::Admin(format!("admin/{name}")));
    let cases = [
        ("admin/a", None, false),
        ("admin/a", Some(LeaseOwner::Nobody), false),
        ("admin/a", admin("b"), false),
        ("admin/a", admin("a"), true),
        ("host/NAME", Some(LeaseOwner::Nobody), true),
    ];
    for nvme in [false, true] {
        for (identity, owner, goes_on) in cases.clone() {
            play(0, sizes(true), None, async |scene| {
                let writes = writes_on(&scene, identity, owner.clone(), nvme).await;
                assert_eq!(writes, goes_on, "{identity}, {owner:?}, by NVMe: {nvme}");
            });
        }
    }
}

#[test]
fn a_lost_ca_is_replaced_without_a_restart() {
    holds(sizes(false), async |scene: Scene| {
        let (keyring, host) = (scene.world.keyring(), scene.host());
        keyring.add_authority(scene.ballast.cluster());
        let name = |id: NodeId| format!("node/n{}", id.0);
        let old =
            Vec::from_iter(scene.nodes().into_iter().map(|id| keyring.issue(&name(id), 0, LONG)));
        let mut stolen = keyring.issue("admin/a", 0, LONG);
        restart_in_turn(&scene, &host, |id| keyring.give(id, Some(old[id.0 as usize - 1].clone())))
            .await;
        require(&scene, Traffic::Peers, true).await;
        keyring.add_authority(scene.ballast.cluster());
        stolen.trust = keyring.trust();
        for step in 0..3 {
            if step == 2 {
                keyring.drop_old_authorities();
            }
            for (id, old) in scene.nodes().into_iter().zip(&old) {
                let mut files =
                    if step == 0 { old.clone() } else { keyring.issue(&name(id), 0, LONG) };
                files.trust = keyring.trust();
                assert!(scene.ballast.security(id).certificates().unwrap().renew(Ok(files)));
                // Long enough for every link of the node to be made anew.
                scene.set_isolated(id, true);
                scene.world.sleep_ms(15_000).await;
                scene.heal();
                host.attach(id).await;
                host.must_write(block(step)).await;
            }
        }
        let thief = scene.host();
        keyring.give(thief.id(), Some(stolen));
        assert!(thief.open(FIRST, "vol-0@ro").await.unwrap_err().contains("lacks the CA"));
        scene.end().await;
    });
}

#[test]
fn a_dropped_ca_is_refused_by_a_node_that_was_down_and_still_has_it_in_its_file() {
    holds(sizes(true), async |scene: Scene| {
        let (keyring, host, thief) = (scene.world.keyring(), scene.host(), scene.host());
        let mut stolen = keyring.issue("admin/eve", 0, LONG);
        keyring.add_authority(scene.ballast.cluster());
        stolen.trust = keyring.trust();
        keyring.give(thief.id(), Some(stolen));
        let drop_ca = async |force| {
            scene.serve::<rpc::DropCa>(FIRST, api::DropCaRequest { ca: String::new(), force }).await
        };
        assert_eq!(drop_ca(false).await.unwrap_err().reason.as_str(), "NO_OLDER_CA");
        for id in scene.nodes() {
            give(&scene, id, &format!("node/n{}", id.0));
            restart(&scene, id);
        }
        give(&scene, host.id(), "admin/a");
        host.attach(FIRST).await;
        thief.attach_reader(FIRST).await;
        scene.machine(THIRD).crash(Crash::Kill);
        host.must_write(block(1)).await;
        scene.world.sleep_ms(5_000).await;
        assert!(drop_ca(false).await.unwrap_err().message.contains("n3 is unreachable"));
        assert_eq!(drop_ca(true).await.unwrap().dropped.len(), 1);
        scene.world.sleep_ms(500).await;
        assert!(thief.read(block(1)).within(3_000).await.flatten().is_none(), "it is closed");
        scene.start_node(THIRD);
        scene.until("it is back", || scene.is_ready(THIRD)).await;
        scene.world.sleep_ms(2_000).await;
        assert!(thief.open(THIRD, "vol-0@ro").await.unwrap_err().contains("has dropped"));
        let status = scene.serve::<rpc::GetStatus>(FIRST, Default::default()).await.unwrap();
        assert!(status.reasons.iter().any(|reason| reason.code == "ca-dropped"));
        scene.end().await;
    });
}

#[test]
fn a_removed_node_can_not_join_again_with_its_certificate() {
    holds(Sizes { joins: true, ..sizes(true) }, async |scene: Scene| {
        let added = scene.ballast.add_node(&scene.world, None);
        crate::nodes::settle(&scene).await;
        let own = scene.ballast.security(added).certificates().unwrap().own();
        let caller = Caller::Certified(own);
        let check = || scene.ballast.security(FIRST).check(Traffic::Peers, &caller, 0);
        assert_eq!(check(), Ok(()));
        assert_eq!(
            scene.ballast.remove_node(&scene.world, FIRST, added, false).await,
            Some(Ok(true))
        );
        scene.until("its certificate is void", || check().is_err()).await;
    });
}

#[test]
fn a_node_is_not_removed_while_its_certificate_could_not_be_voided() {
    play(0, Sizes { joins: true, ..sizes(true) }, None, async |scene: Scene| {
        let added = scene.ballast.add_node(&scene.world, None);
        crate::nodes::settle(&scene).await;
        for nth in 0..ballast_cluster::limits::REVOCATIONS_MAX {
            revoke(&scene, &format!("host/gone-{nth}")).await.unwrap();
        }
        let removed = scene.ballast.remove_node(&scene.world, FIRST, added, false).await;
        let refusal = removed.expect("it answers").unwrap_err().to_string();
        assert!(refusal.contains("revocations: replace the CA"), "{refusal}");
    });
}
