//! The ConfigMap that the operator keeps: the cluster's id, how far its creation has come, and the
//! files that the pods read. No I/O.
//!
//! It is no part of the Helm release, so it outlives an uninstallation.

use std::collections::BTreeMap;

use crate::error::Problem;
use crate::limits::STORAGE_NODES_MAX;
use crate::nodes::StorageNode;
use crate::settings::Settings;
use crate::stored::{Texts, texts};

/// Addresses in `join`. One node that runs is enough, and every start asks all of them.
const JOIN_ADDRESSES_MAX: usize = 8;

/// What is known about the cluster of the record's id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The operator drew the id, so no pool has it.
    New,
    /// This node may have been asked to create the cluster, and no other ever is.
    Founding(String),
    /// The id came from the chart's values, so its pools may lie on nodes that are down.
    Given,
    /// A node of the cluster has answered.
    Running,
}

/// What a labelled node says of itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    Unreachable,
    /// The node has no pool.
    Waits,
    /// The node has a pool in the cluster of this id.
    Member(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub cluster: String,
    pub stage: Stage,
    /// The labelled nodes, in the order in which they first got a file.
    order: Vec<String>,
    /// Each node's configuration.
    files: BTreeMap<String, String>,
    endpoints: String,
    revision: String,
}

impl Record {
    /// For an id that was just drawn.
    pub fn new(cluster: String) -> Record {
        let (order, files, endpoints, revision) = Default::default();
        Record { cluster, stage: Stage::New, order, files, endpoints, revision }
    }

    /// `None` if the ConfigMap has no id.
    pub fn read(data: &Texts) -> Option<Record> {
        let text = |key: &str| data.get(key).cloned().unwrap_or_default();
        let stage = match text("stage").as_str() {
            "new" => Stage::New,
            "founding" => Stage::Founding(text("founder")),
            "running" => Stage::Running,
            _ => Stage::Given,
        };
        let file = |key: &String| Some((key.strip_suffix(".toml")?.to_owned(), text(key)));
        Some(Record {
            cluster: Some(text("cluster")).filter(|cluster| !cluster.is_empty())?,
            stage,
            order: text("nodes").lines().map(str::to_owned).collect(),
            files: data.keys().filter_map(file).collect(),
            endpoints: text("endpoints"),
            revision: text("revision"),
        })
    }

    pub fn data(&self) -> Texts {
        let (stage, founder) = match &self.stage {
            Stage::New => ("new", ""),
            Stage::Founding(founder) => ("founding", founder.as_str()),
            Stage::Given => ("given", ""),
            Stage::Running => ("running", ""),
        };
        let mut data = texts([
            ("cluster", &self.cluster),
            ("stage", stage),
            ("founder", founder),
            ("nodes", &self.order.join("\n")),
            ("endpoints", &self.endpoints),
            ("revision", &self.revision),
        ]);
        data.extend(self.files.iter().map(|(name, file)| (format!("{name}.toml"), file.clone())));
        data
    }

    /// Takes the id that the chart's values give, unless another cluster has been seen to run.
    pub fn take_id(&mut self, given: &str) -> Result<(), Problem> {
        match self.stage {
            Stage::Running if self.cluster == given => {}
            Stage::Running => {
                let (given, running) = (given.to_owned(), self.cluster.clone());
                return Err(Problem::OtherId { given, running });
            }
            _ => (self.cluster, self.stage) = (given.to_owned(), Stage::Given),
        }
        Ok(())
    }

    /// Puts the labelled nodes in the record's order, and takes out those that are too many.
    pub fn sort(&self, nodes: &mut Vec<StorageNode>) -> Vec<StorageNode> {
        let place = |node: &StorageNode| self.order.iter().position(|known| *known == node.name);
        nodes.sort_by_cached_key(|node| (place(node).unwrap_or(usize::MAX), node.name.clone()));
        nodes.split_off(nodes.len().min(STORAGE_NODES_MAX))
    }

    /// Advances the stage by the answers of the sorted nodes, or returns what is missing.
    pub fn advance(&mut self, answers: &[(String, Answer)]) -> Result<(), Problem> {
        let member = answers.iter().find_map(|(node, answer)| match answer {
            Answer::Member(cluster) => Some((node.clone(), cluster.clone())),
            _ => None,
        });
        let unreachable = answers.iter().filter(|(_, answer)| *answer == Answer::Unreachable);
        let unreachable = Vec::from_iter(unreachable.map(|(node, _)| node.clone()));
        match (&self.stage, member, answers.first()) {
            (Stage::Running, ..) | (Stage::Founding(_), None, _) => {}
            (Stage::Given, Some((node, theirs)), _) if theirs != self.cluster => {
                return Err(Problem::OtherCluster { node, theirs, given: self.cluster.clone() });
            }
            // The id is another one if the record was deleted while the cluster ran.
            (_, Some((_, cluster)), _) => (self.cluster, self.stage) = (cluster, Stage::Running),
            (_, None, None) => return Err(Problem::NoNodes),
            (Stage::Given, None, _) => return Err(Problem::NotFound(self.cluster.clone())),
            // A node with the pool of an earlier installation does not start.
            (Stage::New, None, _) if !unreachable.is_empty() => {
                return Err(Problem::NotAllWait(unreachable));
            }
            // A node reads its file only once, and only the oldest is in every `join`.
            (Stage::New, None, Some((oldest, _))) => self.stage = Stage::Founding(oldest.clone()),
        }
        Ok(())
    }

    /// Writes the files of the sorted nodes. Those of other nodes stay, for rescue pods.
    pub fn describe(&mut self, nodes: &[StorageNode], settings: &Settings) {
        let join = nodes.iter().take(JOIN_ADDRESSES_MAX).map(StorageNode::peer_address);
        let join = Vec::from_iter(join);
        // A pod that an upgrade has replaced must start, if need be with its old file.
        if let Ok(shared) = &settings.shared {
            let file = |node: &StorageNode| {
                (node.name.clone(), node.file(shared, settings.tls, &self.cluster, &join))
            };
            self.files.extend(nodes.iter().map(file));
        }
        self.order = nodes.iter().map(|node| node.name.clone()).collect();
        self.endpoints = nodes.iter().map(|node| node.endpoint() + "\n").collect();
        self.revision.clone_from(&settings.revision);
    }

    /// Deletes the files of nodes that are neither labelled nor in the cluster.
    pub fn forget_others(&mut self, is_member: impl Fn(&str) -> bool) {
        self.files.retain(|name, _| self.order.contains(name) || is_member(name));
    }

    /// Whether a node of the cluster is, or was, a node of Kubernetes.
    pub fn knows(&self, node: &str) -> bool {
        self.files.contains_key(node)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::Answer::{Member, Unreachable, Waits};
    use super::*;
    use crate::nodes::tests::{object, read};

    fn advance(record: &mut Record, answers: &[(&str, Answer)]) -> Result<(), Problem> {
        record.advance(&Vec::from_iter(
            answers.iter().map(|answer| (answer.0.into(), answer.1.clone())),
        ))
    }

    /// Labels exactly these nodes, and returns them as the record has sorted them.
    fn label(record: &mut Record, names: &[&str]) -> Vec<String> {
        let node =
            |name: &&str| read(object(name, &format!("10.0.0.{}", name.as_bytes()[0]))).unwrap();
        let mut nodes = Vec::from_iter(names.iter().map(node));
        record.sort(&mut nodes);
        record.describe(&nodes, &Settings::read(&texts([("guard", "{}")])).unwrap());
        assert_eq!(Record::read(&record.data()).as_ref(), Some(&*record));
        nodes.into_iter().map(|node| node.name).collect()
    }

    #[test]
    fn one_node_is_chosen_once_all_wait_and_never_another() {
        let mut record = Record::new("drawn".into());
        assert_matches!(advance(&mut record, &[]), Err(Problem::NoNodes));
        let waited = advance(&mut record, &[("a", Waits), ("b", Unreachable)]);
        assert_matches!(waited, Err(Problem::NotAllWait(names)) if names == ["b"]);
        assert_eq!(record.stage, Stage::New);
        for answers in [&[("a", Waits), ("b", Waits)][..], &[("b", Waits)], &[]] {
            advance(&mut record, answers).unwrap();
            label(&mut record, &["b"]);
            assert_eq!(record.stage, Stage::Founding("a".into()));
        }
        advance(&mut record, &[("b", Member("drawn".into()))]).unwrap();
        advance(&mut record, &[("a", Waits), ("b", Waits)]).unwrap();
        assert_eq!(record.stage, Stage::Running, "also after all disks are gone");
    }

    #[test]
    fn a_given_id_creates_nothing_and_can_be_corrected_until_its_cluster_answers() {
        let mut record = Record::new("drawn".into());
        record.take_id("mistyped").unwrap();
        assert_matches!(advance(&mut record, &[("a", Waits)]), Err(Problem::NotFound(_)));
        let member = [("a", Member("right".into()))];
        assert_matches!(advance(&mut record, &member), Err(Problem::OtherCluster { .. }));
        record.take_id("right").unwrap();
        advance(&mut record, &member).unwrap();
        record.take_id("right").unwrap();
        assert_matches!(record.take_id("another"), Err(Problem::OtherId { .. }));
        assert_eq!((record.cluster.as_str(), record.stage), ("right", Stage::Running));
    }

    #[test]
    fn the_oldest_node_is_in_every_join_and_a_member_keeps_its_file() {
        let mut record = Record::new("drawn".into());
        label(&mut record, &["z"]);
        let sorted = label(&mut record, &["a", "b", "c", "d", "e", "f", "g", "h", "i", "z"]);
        assert_eq!(sorted[..2], ["z", "a"]);
        assert!(record.files.values().all(|file| file.contains("10.0.0.122:7430")));
        label(&mut record, &["b"]);
        record.forget_others(|name| name == "a");
        assert_eq!(Vec::from_iter(record.files.keys()), ["a", "b"]);
        assert_eq!(record.endpoints, "http://10.0.0.98:7431\n");
    }

    #[test]
    fn nodes_beyond_the_limit_are_the_newest() {
        let mut record = Record::new("drawn".into());
        label(&mut record, &["z"]);
        let names = Vec::from_iter((0..STORAGE_NODES_MAX).map(|number| format!("a{number:03}")));
        let names = Vec::from_iter(names.iter().map(String::as_str).chain(["z"]));
        assert_eq!(label(&mut record, &names).len(), STORAGE_NODES_MAX);
        assert!(record.knows("z") && !record.knows("a099"));
    }
}
