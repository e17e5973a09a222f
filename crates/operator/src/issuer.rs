//! Keeps the cluster's CA and the certificates of controller and worker in Secrets, and signs the
//! pods' requests (docs/decisions/0038-issuer.md). Never needs a storage node.

use std::sync::Arc;

use ballast_block::ClusterId;
use ballast_kubernetes::{Kubernetes, escaped, list};
use ballast_secure::{AUDIT, Authority, Certificates, Files, Identity, Key, Order, Role};
use serde_json::{Value, json};

use crate::error::Problem;
use crate::limits::LIFETIME;
use crate::nodes::StorageNode;
use crate::now;
use crate::requests::{self, Outcome, REQUESTS, Refusal, SIGNER, decoded, encoded};
use crate::stored::Stored;
use crate::trust::{Need, TRUST, Trust};

/// The Secret with the files of `ballastctl cluster init-ca`.
pub const AUTHORITY: &str = "ballast-ca";

/// The Secret with the folder of the driver's controller, which the operator uses too.
const CONTROLLER: &str = "ballast-controller";

/// The Secret with the folder of the worker for backups.
const WORKER: &str = "ballast-worker";

/// Requests in one answer. Any node can send some of 1.5 MiB, and they must fit the pod's memory.
const PAGE_REQUESTS: usize = 20;

/// Requests that one round answers: a few seconds of work, after which the guards have their turn.
const ANSWERS_MAX: usize = 200;

pub struct Issuer<'a> {
    pub api: &'a Kubernetes,
    pub namespace: &'a str,
    pub secrets: &'a str,
    pub config_maps: &'a str,
}

fn files_in(secret: &Stored<'_>) -> Files {
    let file = |name| decoded(secret.field(name));
    Files::new(file("ca.pem"), file("cert.pem"), file("key.pem").into())
}

fn trust_in(stored: &Stored<'_>) -> Trust {
    Trust::read(|key| stored.field(key).as_str().unwrap_or_default().into())
}

fn order(identity: Identity, addresses: Vec<String>) -> Order {
    Order { identity, addresses, issued: now(), lifetime: LIFETIME }
}

impl Issuer<'_> {
    /// The controller's certificate as it is stored, if it works.
    pub async fn controller(&self) -> Result<Option<Arc<Certificates>>, Problem> {
        let stored = Stored::read(self.api, self.secrets, CONTROLLER).await?;
        Ok(Certificates::of(files_in(&stored)).ok().map(Arc::new))
    }

    /// The id that the certificates name, if any were issued.
    pub async fn cluster(&self) -> Result<Option<String>, Problem> {
        let trust = trust_in(&Stored::read(self.api, self.config_maps, TRUST).await?);
        Ok(Some(trust.cluster).filter(|cluster| !cluster.is_empty()))
    }

    /// Does what is due for the cluster of that id. Each object is stored before anything is made
    /// from it, so two operators never sign with different CAs.
    pub async fn round(
        &self,
        cluster: &str,
        nodes: &[StorageNode],
        has_worker: bool,
    ) -> Result<(), Problem> {
        let id = uuid::Uuid::try_parse(cluster).map_err(|_| Problem::NoId(cluster.to_owned()))?;
        let authority = self.keep_authority(ClusterId(id)).await?;
        let stored = Stored::read(self.api, self.config_maps, TRUST).await?;
        let mut trust = trust_in(&stored);
        trust.follow(&authority, now());
        stored.write(trust.data()).await?;
        self.keep(CONTROLLER, Role::Controller, &authority, &trust).await?;
        // Only a chart with a worker is sure to let the operator read that Secret.
        if has_worker {
            self.keep(WORKER, Role::Backup, &authority, &trust).await?;
        }
        self.answer_all(&authority, nodes).await
    }

    async fn keep_authority(&self, cluster: ClusterId) -> Result<Authority, Problem> {
        let stored = Stored::read(self.api, self.secrets, AUTHORITY).await?;
        let [certificate, key] = ["ca.pem", "ca-key.pem"].map(|name| decoded(stored.field(name)));
        let authority = match Authority::from_pem(certificate, &key) {
            Some(it) if it.cluster() == cluster => return Ok(it),
            Some(other) => other.for_cluster(cluster, now())?,
            None if stored.object.is_some() => return Err(Problem::NoAuthority),
            None => Authority::new(cluster, Key::generate()?, now())?,
        };
        let (certificate, key) =
            (encoded(authority.certificate()), encoded(&authority.key().pem()));
        stored.write(json!({"ca.pem": certificate, "ca-key.pem": key})).await?;
        Ok(authority)
    }

    async fn keep(
        &self,
        secret: &'static str,
        role: Role,
        authority: &Authority,
        trust: &Trust,
    ) -> Result<(), Problem> {
        let stored = Stored::read(self.api, self.secrets, secret).await?;
        let mut files = files_in(&stored);
        if !matches!(trust.need(Some(&files), now()), Need::Nothing | Need::Waits) {
            let identity = Identity::new(role, "kubernetes").expect("it is a name");
            files = authority.issue(&order(identity, Vec::new()), &Key::generate()?)?;
        }
        let data = json!({
            "ca.pem": encoded(trust.authorities.as_bytes()),
            "cert.pem": encoded(&files.chain),
            "key.pem": encoded(files.key()),
        });
        Ok(stored.write(data).await.map(drop)?)
    }

    /// One request that can't be answered keeps no other waiting.
    async fn answer_all(
        &self,
        authority: &Authority,
        nodes: &[StorageNode],
    ) -> Result<(), Problem> {
        let ours = escaped(&format!("spec.signerName={SIGNER}"));
        let (mut from, mut count, mut answered) = (String::new(), 0, Ok(()));
        loop {
            let path =
                format!("{REQUESTS}?fieldSelector={ours}&limit={PAGE_REQUESTS}&continue={from}");
            let page = self.api.get(&path).await?;
            for request in list(&page["items"]) {
                if matches!(requests::outcome(request), Outcome::Pending) {
                    answered = answered.and(self.answer(request.clone(), authority, nodes).await);
                    count += 1;
                }
            }
            from = escaped(page["metadata"]["continue"].as_str().unwrap_or_default());
            if from.is_empty() || count >= ANSWERS_MAX {
                return answered;
            }
        }
    }

    async fn answer(
        &self,
        mut request: Value,
        authority: &Authority,
        nodes: &[StorageNode],
    ) -> Result<(), Problem> {
        let name = request["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        let path = format!("{REQUESTS}/{}", escaped(&name));
        let sign = || -> Result<_, Refusal> {
            let (identity, addresses) = requests::sender(&request, self.namespace, nodes)?;
            let (named, pem) = (identity.to_string(), decoded(&request["spec"]["request"]));
            Ok((named, authority.answer(&order(identity, addresses), &pem)?))
        };
        match sign() {
            Ok((identity, chain)) => {
                if requests::condition(&request, "Approved").is_none() {
                    requests::add_condition(&mut request, "Approved", &identity);
                    request = self.api.replace(&format!("{path}/approval"), &request).await?;
                }
                request["status"]["certificate"] = encoded(&chain);
                tracing::info!(target: AUDIT, request = name, identity, "signing");
            }
            Err(refusal) => {
                let why = refusal.to_string();
                requests::add_condition(&mut request, "Failed", &why);
                tracing::warn!(target: AUDIT, request = name, why, "refused");
            }
        }
        self.api.replace(&format!("{path}/status"), &request).await?;
        Ok(())
    }
}
