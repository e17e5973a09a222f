//! What the Helm chart asks of the operator, in a ConfigMap that only Helm writes.

use ballast_kubernetes::Lossless;
use k8s_openapi::api::apps::v1::Deployment;
use toml::Table;

use crate::error::Problem;
use crate::stored::Texts;

/// The chart's values, as far as the operator needs them.
pub struct Settings {
    /// The id of a cluster that exists.
    pub cluster: Option<String>,
    /// The part of a node's configuration that all nodes share, or why it can't be read.
    pub shared: Result<Table, String>,
    /// Names `shared`. A storage pod starts only once it sees files of its own revision.
    pub revision: String,
    /// The Deployment of a guard, without its node.
    pub guard: Lossless<Deployment>,
    pub tls: Tls,
    /// Whether the chart runs a worker for backups.
    pub has_worker: bool,
}

/// The value `tls`: the steps of a migration, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tls {
    Off,
    /// The storage nodes have certificates.
    Storage,
    /// Their clients have them too.
    Optional,
    /// Plain text is refused.
    Required,
}

impl Settings {
    pub fn read(data: &Texts) -> Result<Settings, Problem> {
        let text = |key: &str| data.get(key).map_or_default(String::as_str);
        let invalid = |key, problem| Problem::Settings { key, problem };
        let cluster =
            Some(text("cluster")).filter(|cluster| !cluster.is_empty()).map(uuid::Uuid::try_parse);
        let cluster = cluster.transpose().map_err(|error| invalid("cluster", error.to_string()))?;
        let shared = text("shared").parse::<Table>();
        let guard = serde_json::from_str::<Lossless<Deployment>>(text("guard"));
        let tls = match text("tls") {
            "" | "off" => Tls::Off,
            "storage" => Tls::Storage,
            "optional" => Tls::Optional,
            "required" => Tls::Required,
            other => return Err(invalid("tls", format!("{other:?} is unknown"))),
        };
        Ok(Settings {
            tls,
            has_worker: text("worker") == "true",
            cluster: cluster.map(|id| id.to_string()),
            shared: shared.map_err(|error| error.to_string()),
            revision: text("revision").to_owned(),
            guard: guard.map_err(|error| invalid("guard", error.to_string()))?,
        })
    }
}
