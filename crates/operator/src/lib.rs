//! `ballast-operator`: makes a cluster of the labelled nodes of Kubernetes, issues its
//! certificates, and guards it against drains (docs/decisions/0030-operator.md).
//!
//! It remembers nothing between rounds, and each write names the version that it has read. So it
//! may be killed at any moment, and two may run at once. It never removes a node or a pool, and no
//! request of a host waits for it.

mod cluster;
mod error;
mod guards;
mod issuer;
mod keys;
pub mod limits;
mod nodes;
mod record;
mod renewal;
mod requests;
mod settings;
mod stored;
mod trust;

use ballast_api::v1::{self as api, NodeLiveness};
use ballast_kubernetes::{Kubernetes, escaped, list};

use crate::cluster::Cluster;
pub use crate::error::Problem;
use crate::guards::{BUDGET, GUARDS, Step};
use crate::issuer::Issuer;
use crate::keys::SECRET;
use crate::nodes::{STORAGE_KEY, StorageNode};
use crate::record::{RECORD, Record, Stage};
pub use crate::renewal::Renewal;
use crate::settings::{SETTINGS, Settings, Tls};
use crate::stored::Stored;

/// The name of Ballast's CSI driver.
const DRIVER: &str = "csi.ballast.storage";

/// PersistentVolumes in one answer: a cluster may have more than fit the pod's memory.
const PAGE_OBJECTS: usize = 500;

/// The operator of one installation.
pub struct Operator {
    api: Kubernetes,
    namespace: String,
    config_maps: String,
    secrets: String,
    deployments: String,
    budget: String,
}

/// How a round went.
#[derive(Debug, Default)]
pub struct Round {
    /// Whether the cluster has been seen to run.
    pub has_cluster: bool,
    /// What was left undone, and why.
    pub problems: Vec<Problem>,
}

impl Operator {
    /// For the Helm release in this namespace.
    pub fn new(api: Kubernetes, namespace: &str) -> Operator {
        let (given, namespace) = (namespace.to_owned(), escaped(namespace));
        Operator {
            api,
            namespace: given,
            config_maps: format!("api/v1/namespaces/{namespace}/configmaps"),
            secrets: format!("api/v1/namespaces/{namespace}/secrets"),
            deployments: format!("apis/apps/v1/namespaces/{namespace}/deployments"),
            budget: format!("apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/{BUDGET}"),
        }
    }

    /// Reads everything anew, and does what is due.
    pub async fn round(&self) -> Round {
        let mut round = Round::default();
        // First, so that a storage pod has the key from its start. A failure stops nothing else.
        let has_keys = self.make_keys().await;
        let done = self.work(&mut round).await;
        round.problems.extend(done.err().into_iter().chain(has_keys.err()));
        round
    }

    async fn work(&self, round: &mut Round) -> Result<(), Problem> {
        let settings = self.api.get(&format!("{}/{SETTINGS}", self.config_maps)).await?;
        let settings = Settings::read(&settings)?;
        let stored = Stored::read(&self.api, &self.config_maps, RECORD).await?;
        let mut record = match stored.object.as_ref().and_then(Record::read) {
            Some(record) => record,
            None => self.new_record(&settings).await?,
        };
        round.has_cluster = record.stage == Stage::Running;
        round.problems.extend(settings.cluster.as_ref().and_then(|id| record.take_id(id).err()));
        round.problems.extend(settings.shared.clone().err().map(Problem::Shared));
        let mut nodes = self.storage_nodes(&mut round.problems).await?;
        let too_many = record.sort(&mut nodes);
        round.problems.extend(too_many.into_iter().map(|node| Problem::TooManyNodes(node.name)));
        if record.stage != Stage::Running
            && let Some(cluster) = self.cluster(&nodes, &settings).await?
        {
            let are_all_asked = round.problems.is_empty();
            round.problems.extend(self.advance(&mut record, &cluster, are_all_asked).await.err());
        }
        record.describe(&nodes, &settings);
        // Before the cluster is asked anything: it may need the new files to run, and its founder
        // must be on record.
        let is_changed = stored.write(record.data()).await?;
        if settings.tls != Tls::Off {
            let issued = self.issuer().round(&record.cluster, &nodes, settings.has_worker).await;
            round.problems.extend(issued.err());
        }
        if is_changed {
            return Ok(());
        }
        let Some(cluster) = self.cluster(&nodes, &settings).await? else { return Ok(()) };
        match record.stage.clone() {
            Stage::New | Stage::Given => Ok(()),
            Stage::Founding(founder) => cluster.create(&founder).await,
            Stage::Running => {
                let mut members = cluster.members().await?;
                // One outside Kubernetes needs no guard, unless it is to hold all drains back.
                members.retain(|member| {
                    record.knows(&member.name) || member.liveness() != NodeLiveness::Up
                });
                self.keep_guards(&members, &nodes, &settings).await?;
                record.forget_others(|name| members.iter().any(|member| member.name == name));
                stored.write(record.data()).await?;
                self.guard_keys(&cluster).await
            }
        }
    }

    fn issuer(&self) -> Issuer<'_> {
        let Operator { api, namespace, secrets, config_maps, .. } = self;
        Issuer { api, namespace, secrets, config_maps }
    }

    /// Certificates keep their id. With those of a drawn one, no running node could be asked again.
    async fn new_record(&self, settings: &Settings) -> Result<Record, Problem> {
        let mut record = Record::new(draw_id()?);
        if settings.tls != Tls::Off
            && let Some(id) = self.issuer().cluster().await?
        {
            record.take_id(&id)?;
        }
        Ok(record)
    }

    /// `None` without the certificate that it needs: every node would then seem to be down.
    async fn cluster<'a>(
        &self,
        nodes: &'a [StorageNode],
        settings: &Settings,
    ) -> Result<Option<Cluster<'a>>, Problem> {
        if settings.tls < Tls::Optional {
            return Ok(Some(Cluster { nodes, own: None }));
        }
        Ok(self.issuer().controller().await?.map(|own| Cluster { nodes, own: Some(own) }))
    }

    async fn make_keys(&self) -> Result<(), Problem> {
        if Stored::read(&self.api, &self.secrets, SECRET).await?.object.is_some() {
            return Ok(());
        }
        self.api.create(&self.secrets, &keys::new_secret().map_err(Problem::NoEntropy)?).await?;
        tracing::info!(secret = SECRET, "made a new default key");
        Ok(())
    }

    async fn guard_keys(&self, cluster: &Cluster<'_>) -> Result<(), Problem> {
        let (keys, path) = (cluster.keys().await, format!("{}/{SECRET}", self.secrets));
        if let Some(secret) = keys::guarded(&self.api.get(&path).await?, &keys) {
            self.api.replace(&path, &secret).await?;
        }
        Ok(())
    }

    /// Takes the record a stage further, but to no new cluster while an old one may exist.
    async fn advance(
        &self,
        record: &mut Record,
        cluster: &Cluster<'_>,
        are_all_asked: bool,
    ) -> Result<(), Problem> {
        let mut next = record.clone();
        next.advance(&cluster.survey().await)?;
        if record.stage == Stage::New && matches!(next.stage, Stage::Founding(_)) {
            self.check_has_no_volumes().await?;
            if !are_all_asked {
                return Ok(());
            }
        }
        *record = next;
        Ok(())
    }

    async fn check_has_no_volumes(&self) -> Result<(), Problem> {
        let mut from = String::new();
        loop {
            let path = format!("api/v1/persistentvolumes?limit={PAGE_OBJECTS}&continue={from}");
            let page = self.api.get(&path).await?;
            if let Some(it) =
                list(&page["items"]).find(|volume| volume["spec"]["csi"]["driver"] == DRIVER)
            {
                return Err(Problem::OldVolumes(it["metadata"]["name"].to_string()));
            }
            from = escaped(page["metadata"]["continue"].as_str().unwrap_or_default());
            if from.is_empty() {
                return Ok(());
            }
        }
    }

    async fn storage_nodes(
        &self,
        problems: &mut Vec<Problem>,
    ) -> Result<Vec<StorageNode>, Problem> {
        let labelled = escaped(&format!("{STORAGE_KEY}=true"));
        let found = self.api.get(&format!("api/v1/nodes?labelSelector={labelled}")).await?;
        let read = |node| StorageNode::read(node).map_err(|problem| problems.push(problem)).ok();
        Ok(list(&found["items"]).filter_map(read).collect())
    }

    async fn keep_guards(
        &self,
        members: &[api::Node],
        nodes: &[StorageNode],
        settings: &Settings,
    ) -> Result<(), Problem> {
        let all = format!("{}?labelSelector={}", self.deployments, escaped(GUARDS));
        let existing = self.api.get(&all).await?;
        let template = guards::owned_by(&self.api.get(&self.budget).await?, &settings.guard);
        for (name, step) in guards::plan(members, nodes, list(&existing["items"]), &template) {
            let path = format!("{}/{name}", self.deployments);
            match &step {
                Step::Create(guard) => drop(self.api.create(&self.deployments, guard).await?),
                Step::Replace(guard) => drop(self.api.replace(&path, guard).await?),
                Step::Delete => self.api.delete(&path).await?,
            }
            tracing::info!(guard = name, is_needed = step != Step::Delete, "changed a guard");
        }
        Ok(())
    }
}

/// Seconds since 1970.
pub fn now() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

fn draw_id() -> Result<String, Problem> {
    let drawn = std::fs::read_to_string("/proc/sys/kernel/random/uuid");
    Ok(drawn.map_err(Problem::NoEntropy)?.trim().to_owned())
}
