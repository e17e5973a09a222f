//! Verification covers all that a clone or a snapshot reads, and a failed read is reported.

use ballast_block::NodeId;
use ballast_control::Node;
use ballast_node::repair::Verified;
use ballast_sim::admin::ByName;
use ballast_sim::ballast::volume_name;
use ballast_sim::host::nbd::Command;
use ballast_sim::scene::{Scene, play};

use crate::pools::writer;
use crate::snapshots::{places_of, rot, sizes, write_blocks};

const N1: NodeId = NodeId(1);

/// A block that the snapshot has, and one that its volume wrote later.
const SHARED: u64 = 5;
const LATER: u64 = 40;

/// The blocks that verification finds beyond repair, in a snapshot or else in a volume.
async fn lost(scene: &Scene, name: &str, is_snapshot: bool) -> Vec<u64> {
    let name = name.to_owned();
    let pieces = scene.ask(N1, async move |node: Node| {
        let (mut at, mut blocks, mut bytes) = (Some(0), Vec::new(), 0);
        while let Some(from) = at {
            let piece: Verified = match is_snapshot {
                true => node.control().verify_snapshot(&name, from).await.expect("it is read"),
                false => node.control().verify_volume(&name, from).await.expect("it is read"),
            };
            assert!(piece.left_out.is_empty() && piece.next.is_none_or(|next| next > from));
            blocks.extend(piece.unrepaired.iter().map(|&(_, block)| block));
            (at, bytes) = (piece.next, bytes + piece.bytes);
        }
        assert!(bytes >= 3 * 8 * 4096, "{bytes} bytes were read");
        blocks
    });
    pieces.await
}

async fn reported(scene: &Scene) -> u64 {
    let reports = scene.reports(N1).await;
    reports.values().flat_map(|node| &node.replicas).map(|it| it.unrepaired).sum()
}

#[test]
fn damage_in_a_base_is_found_through_its_clone_and_its_snapshot() {
    play(0, sizes(), None, async |scene: Scene| {
        let source = writer(&scene, N1).await;
        write_blocks(&source, 0..8).await;
        let taken = scene.snapshot().await;
        write_blocks(&source, LATER..LATER + 1).await;
        scene.level().await;
        let places = [SHARED, LATER].map(|block| places_of(&scene, block));
        let clone = volume_name(scene.clone_of(&taken).await.index);
        assert_eq!(lost(&scene, &clone, false).await, [0; 0]);
        for places in &places {
            rot(&scene, places, &scene.nodes()).await;
        }
        let host = scene.host();
        host.attach(N1).await;
        assert_eq!(reported(&scene).await, 0);
        host.ask(Command::Read { offset: SHARED * 4096, length: 4096 }).await.expect_err("lost");
        assert_eq!(reported(&scene).await, 1);

        assert_eq!(lost(&scene, &clone, false).await, [SHARED; 3]);
        assert_eq!(lost(&scene, &taken.name, true).await, [SHARED; 3]);
        write_blocks(&host, SHARED..SHARED + 1).await;
        let applied = |id| scene.member(id).group().replica().applied_sequence();
        scene.until("all have it", || scene.nodes().into_iter().all(|id| applied(id).0 > 0)).await;
        assert_eq!(lost(&scene, &clone, false).await, [0; 0], "it has its own block now");
    });
}

#[test]
fn a_failed_read_is_reported_until_its_block_is_written_anew() {
    play(0, sizes(), None, async |scene: Scene| {
        let host = writer(&scene, N1).await;
        write_blocks(&host, 0..8).await;
        scene.level().await;
        rot(&scene, &places_of(&scene, SHARED), &scene.nodes()).await;
        host.attach(N1).await;
        host.ask(Command::Read { offset: SHARED * 4096, length: 4096 }).await.expect_err("lost");
        assert_eq!(reported(&scene).await, 1);
        write_blocks(&host, SHARED..SHARED + 1).await;
        scene.world.sleep_ms(35_000).await;
        assert_eq!(reported(&scene).await, 0);
    });
}
