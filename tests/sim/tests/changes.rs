//! Lists of changed blocks lack none that differs (hazard **missed-change**).

use std::time::Duration;

use ballast_block::changed::ChangedPage;
use ballast_block::{BLOCK_SIZE, NodeId, SnapshotId};
use ballast_cluster::Error;
use ballast_control::Node;
use ballast_control::changed_blocks;
use ballast_control::changed_blocks::ChangedBlocksError;
use ballast_env::planted::PlantedBug;
use ballast_sim::ballast::{PageKind, volume_name};
use ballast_sim::history::Taken;
use ballast_sim::host::nbd::Command;
use ballast_sim::machine::Crash;
use ballast_sim::scene::{Scene, fails, play};

use crate::last_copy::{damage, meet_damage, only_copy, save, written};
use crate::pools::writer;
use crate::rewrites::{until_flattened, until_rolled_back};
use crate::snapshots::{finds, holds, must_trim, sizes, write_blocks};

const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// All bytes of an NBD export.
pub async fn image(scene: &Scene, through: NodeId, export: &str) -> Vec<u8> {
    let (host, mut bytes) = (scene.host(), Vec::new());
    let size = host.open(through, export).await.unwrap();
    while (bytes.len() as u64) < size {
        let offset = bytes.len() as u64;
        let read = Command::Read { offset, length: (size - offset).min(1 << 20) as u32 };
        bytes.extend(host.ask(read).await.unwrap());
    }
    bytes
}

async fn image_of(scene: &Scene, taken: &Taken) -> Vec<u8> {
    image(scene, N1, &format!("{}@ro,snapshot={}", taken.source.id, taken.name)).await
}

async fn changes(
    scene: &Scene,
    through: NodeId,
    snapshot: SnapshotId,
    since: Option<SnapshotId>,
) -> Result<ChangedPage, Error> {
    let list = async move |node: Node| {
        let (snapshot, since) = (snapshot.to_string(), since.map(|it| it.to_string()));
        let mut all = ChangedPage::default();
        loop {
            let (listed, _, page) =
                changed_blocks::list(node.control(), &snapshot, since.as_deref(), all.end).await?;
            page.runs.into_iter().for_each(|run| all.push(run.blocks, run.is_data));
            all.end = page.end;
            if all.end * BLOCK_SIZE as u64 == listed.size_bytes {
                return Ok(all);
            }
        }
    };
    scene.ask(through, list).await
}

/// Makes `copy`, which is of `since`, into a copy of `taken`. Returns how many blocks were listed.
async fn follow(scene: &Scene, copy: &mut [u8], taken: &Taken, since: Option<&Taken>) -> u64 {
    let (right, mut listed) = (image_of(scene, taken).await, 0);
    for run in changes(scene, N3, taken.id, since.map(|it| it.id)).await.unwrap().runs {
        let bytes = run.blocks.start as usize * BLOCK_SIZE..run.blocks.end as usize * BLOCK_SIZE;
        match run.is_data {
            true => copy[bytes.clone()].copy_from_slice(&right[bytes]),
            false => copy[bytes].fill(0),
        }
        listed += run.blocks.end - run.blocks.start;
    }
    assert!(copy == right, "a change is not listed");
    listed
}

async fn a_copy_follows_a_volume(scene: Scene) {
    let (host, mut copy) = (writer(&scene, N2).await, vec![0; 1024 * BLOCK_SIZE]);
    write_blocks(&host, 0..600).await;
    let first = scene.snapshot().await;
    assert_eq!(follow(&scene, &mut copy, &first, None).await, 600);
    write_blocks(&host, 250..260).await;
    must_trim(&host, 500..505).await;
    let second = scene.snapshot().await;
    assert_eq!(follow(&scene, &mut copy, &second, Some(&first)).await, 15);
    let refused = changes(&scene, N1, first.id, Some(second.id)).await;
    assert_eq!(refused, Err(ChangedBlocksError::SinceIsNewer(second.id).into()));

    // Only its bookmark stays, also through a restart.
    scene.delete_snapshot(&second).await;
    scene.roll_back(&first).await;
    until_rolled_back(&scene, 1).await;
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::PowerLoss));
    scene.heal();
    scene.until("all serve", || scene.nodes().iter().all(|id| scene.is_ready(*id))).await;
    let third = scene.snapshot().await;
    assert_eq!(follow(&scene, &mut copy, &third, Some(&second)).await, 15);
    let unknown = changes(&scene, N1, third.id, Some(SnapshotId::from_bytes([7; 16]))).await;
    assert_eq!(unknown.unwrap_err().reason, ChangedBlocksError::BOOKMARK_UNKNOWN);
}

#[test]
fn the_changes_since_a_snapshot_or_its_bookmark_give_the_next() {
    holds(a_copy_follows_a_volume);
    finds(PlantedBug::TrimsUnlisted, "a change is not listed", a_copy_follows_a_volume);
}

#[test]
fn a_clones_changes_are_listed_before_and_after_it_is_flattened() {
    holds(async |scene: Scene| {
        write_blocks(&writer(&scene, N2).await, 0..600).await;
        let base = scene.snapshot().await;
        scene.clone_of(&base).await;
        let (host, mut copy) = (writer(&scene, N2).await, vec![0; 1024 * BLOCK_SIZE]);
        let first = scene.snapshot().await;
        assert_eq!(follow(&scene, &mut copy, &first, None).await, 600);
        must_trim(&host, 300..310).await;
        let second = scene.snapshot().await;
        assert_eq!(follow(&scene, &mut copy, &second, Some(&first)).await, 10);
        must_trim(&host, 20..30).await;
        scene.flatten().await;
        until_flattened(&scene).await;
        scene.delete_snapshot(&first).await;
        scene.delete_snapshot(&second).await;
        must_trim(&host, 400..410).await;
        follow(&scene, &mut copy, &*scene.snapshot().await, Some(&second)).await;
    });
}

async fn a_map_loses_a_page(scene: Scene) {
    let host = written(&scene).await;
    let first = scene.snapshot().await;
    write_blocks(&host, 300..310).await;
    let second = scene.snapshot().await;
    crate::away::purge_logs(&scene).await;
    save(&scene, N1).await;
    damage(&scene, N1, PageKind::Head, |number| number == 1);
    scene.start_node(N1);
    meet_damage(&scene, N1).await;
    let runs = changes(&scene, N1, second.id, Some(first.id)).await.unwrap().runs;
    assert!(runs.iter().any(|it| it.is_data && it.blocks.contains(&305)), "a change is not listed");
}

#[test]
fn what_a_map_has_lost_is_listed_as_changed() {
    play(0, only_copy(), None, a_map_loses_a_page);
    fails(only_copy(), PlantedBug::LostIsUnchanged, "a change is not listed", a_map_loses_a_page);
}

async fn a_recovery_comes_between_a_request_and_its_cut(scene: Scene) {
    write_blocks(&writer(&scene, N2).await, 0..10).await;
    let cut = |name: &'static str, wait_ms| {
        async move |node: Node| {
            node.control()
                .create_snapshot(None, &volume_name(0), name, Duration::from_millis(wait_ms))
                .await
        }
    };
    // For all that node 3 knows, the others have cut it, of writes that it lacks.
    scene.machine(N2).stop();
    scene.ask(N3, cut("first", 100)).await.unwrap_err();
    scene.nodes().into_iter().for_each(|id| scene.machine(id).crash(Crash::Kill));
    scene.recover(N3, &[N1, N2]).await.unwrap();
    scene.start_node(N3);
    scene.until("it serves", || scene.is_ready(N3)).await;
    assert!(scene.node(N3).control().find_snapshot("first").is_ok());
    let first = scene.ask(N3, cut("first", 20_000)).await.unwrap();
    let second = scene.ask(N3, cut("second", 20_000)).await.unwrap();
    let listed = changes(&scene, N3, second.id, Some(first.id)).await;
    assert_eq!(listed.expect_err("it is trusted").reason, ChangedBlocksError::BOOKMARK_UNKNOWN);
}

#[test]
fn nothing_is_listed_since_a_snapshot_that_may_have_been_cut_twice() {
    play(0, sizes(), None, a_recovery_comes_between_a_request_and_its_cut);
    fails(
        sizes(),
        PlantedBug::SecondCutTrusted,
        "it is trusted",
        a_recovery_comes_between_a_request_and_its_cut,
    );
}
