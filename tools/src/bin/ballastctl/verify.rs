//! `ballastctl volume verify` and `snapshot verify`: verifies piece by piece, and shows progress.

use std::collections::BTreeMap;
use std::time::Instant;

use ballast_api::{Client, v1};
use ballast_block::show::show_size;
use serde::Serialize;

use crate::cli::Cli;
use crate::kinds::Named;
use crate::line::Line;
use crate::names::node_name;
use crate::render::Answer;
use crate::run::{Failure, show_named};
use ballast_tools::table::{fields, table};

/// Most blocks of each kind that the table lists; the JSON has them all.
const LISTED: usize = 20;

/// The result of verifying a volume.
#[derive(Debug, Default, Serialize)]
pub struct Verified {
    /// Every replica was fully read and compared, none differs, and any damage was repaired.
    pub ok: bool,
    pub size_bytes: u64,
    pub read_bytes: u64,
    /// By node: blocks and map pages that were damaged.
    pub damaged: BTreeMap<u32, u64>,
    pub unmended: Vec<Unmended>,
    pub differing: Vec<Differing>,
    /// By node: why its replica was not read and compared whole.
    pub left_out: BTreeMap<u32, String>,
}

/// A damaged block on a node that no other replica could supply.
#[derive(Debug, Serialize)]
pub struct Unmended {
    pub node: u32,
    pub offset_bytes: u64,
}

/// A block that differs between replicas.
#[derive(Debug, Serialize)]
pub struct Differing {
    pub offset_bytes: u64,
    pub replicas: Vec<Side>,
}

/// One replica's version of a block. `write` and `crc` are `null` if the block is unwritten, or if
/// `unknown` explains why they are not known.
#[derive(Debug, Serialize)]
pub struct Side {
    pub node: u32,
    pub replica: u64,
    pub write: Option<u64>,
    pub crc: Option<String>,
    pub unknown: Option<String>,
}

impl From<v1::BlockOnReplica> for Side {
    fn from(it: v1::BlockOnReplica) -> Self {
        let written = it.write != 0;
        Self {
            node: it.node,
            replica: it.replica,
            write: written.then_some(it.write),
            crc: written.then(|| format!("{:08x}", it.crc)),
            unknown: Some(it.unknown).filter(|reason| !reason.is_empty()),
        }
    }
}

impl Verified {
    fn take(&mut self, piece: v1::VerifyVolumeResponse) {
        self.size_bytes = piece.size_bytes;
        self.read_bytes += piece.read_bytes;
        for it in piece.damaged {
            *self.damaged.entry(it.node).or_default() += it.count;
        }
        let unmended = piece.unmended.into_iter();
        let unmended = unmended
            .map(|damage| Unmended { node: damage.node, offset_bytes: damage.offset_bytes });
        self.unmended.extend(unmended);
        self.differing.extend(piece.differing.into_iter().map(|difference| Differing {
            offset_bytes: difference.offset_bytes,
            replicas: difference.replicas.into_iter().map(Side::from).collect(),
        }));
        self.left_out
            .extend(piece.left_out.into_iter().map(|replica| (replica.node, replica.reason)));
        self.ok = self.unmended.is_empty() && self.differing.is_empty() && self.left_out.is_empty();
    }
}

/// Verifies a volume or a snapshot from its start to its end.
pub async fn whole(cli: &Cli, client: &Client, named: Named<'_>) -> Result<Verified, Failure> {
    let mut verified = Verified::default();
    let mut from_bytes = 0;
    let line = Line::new();
    loop {
        let client = client.clone().with_deadline(Instant::now() + cli.timeout);
        let piece = match named {
            Named::Volume(name) => {
                let volume = name.to_owned();
                client.verify_volume(v1::VerifyVolumeRequest { volume, from_bytes }).await?
            }
            Named::Snapshot(name) => {
                let snapshot = name.to_owned();
                client.verify_snapshot(v1::VerifySnapshotRequest { snapshot, from_bytes }).await?
            }
        };
        let next = piece.next_bytes;
        let percent = piece.percent();
        verified.take(piece);
        if next <= from_bytes {
            return Ok(verified);
        }
        from_bytes = next;
        line.show(&format!("verified {}%", percent.min(100)));
    }
}

/// Like [`whole`]; returns what to print.
pub async fn run(cli: &Cli, client: &Client, named: Named<'_>) -> Result<String, Failure> {
    let verified = whole(cli, client, named).await?;
    let answer = show_named(cli, client, &verified).await;
    let what = match named {
        Named::Volume(name) => format!("volume {name:?}"),
        Named::Snapshot(name) => format!("snapshot {name:?}"),
    };
    match verified.ok {
        true => Ok(answer),
        false => Err(Failure::NotWell { what, answer }),
    }
}

impl Answer for Verified {
    fn text(&self) -> String {
        let damaged: Vec<String> = self
            .damaged
            .iter()
            .map(|(node, count)| format!("{count} on {}", node_name(*node)))
            .collect();
        let damaged = match damaged.is_empty() {
            true if self.left_out.is_empty() => "nothing".to_owned(),
            true => "not known for what was left out".to_owned(),
            false => damaged.join(", "),
        };
        let result = match self.unmended.is_empty() && self.differing.is_empty() {
            true if self.ok => "ok",
            true => "incomplete: a part was left out and may be damaged; see below",
            false => "not well",
        };
        let mut text = fields(&[
            ("Result", result.to_owned()),
            ("Size", show_size(self.size_bytes)),
            ("Read", format!("{} on all nodes", show_size(self.read_bytes))),
            ("Damaged", damaged),
            // The blocks that are not repaired. Scripts may look for the released label.
            ("Not mended", self.unmended.len().to_string()),
            ("Differing", self.differing.len().to_string()),
        ]);
        let problems = self.problems();
        if !problems.is_empty() {
            text.push('\n');
            text.push_str(&table(["WHERE", "WHAT"], &problems));
        }
        text
    }
}

impl Verified {
    fn problems(&self) -> Vec<[String; 2]> {
        let left_out = self.left_out.iter();
        let left_out =
            left_out.map(|(node, reason)| [node_name(*node), format!("left out: {reason}")]);
        let unmended = self.unmended.iter().map(|damage| {
            let what = format!(
                "damaged on {}, and no other replica could give it",
                node_name(damage.node)
            );
            [format!("byte {}", damage.offset_bytes), what]
        });
        let differing = self.differing.iter().map(|difference| {
            let sides: Vec<String> = difference.replicas.iter().map(side).collect();
            [format!("byte {}", difference.offset_bytes), sides.join("; ")]
        });
        left_out.chain(unmended.take(LISTED)).chain(differing.take(LISTED)).collect()
    }
}

fn side(it: &Side) -> String {
    let holds = match (&it.write, &it.crc, &it.unknown) {
        (Some(write), Some(crc), _) => format!("write {write}, checksum {crc}"),
        (_, _, Some(reason)) => format!("not known: {reason}"),
        _ => "nothing".to_owned(),
    };
    format!("{}: {holds}", node_name(it.node))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_that_left_a_replica_out_does_not_say_that_nothing_is_damaged() {
        let left_out = [(1, "its extent map was damaged".to_owned())].into();
        let text = Verified { left_out, ..Verified::default() }.text();
        assert!(text.contains("may be damaged"), "{text}");
        assert!(!text.contains("nothing"), "{text}");
    }
}
