//! Keeps the cluster's CA and the certificates of controller and worker in Secrets, and signs the
//! pods' requests (docs/internals/security.md). Never needs a storage node.

use std::sync::Arc;

use ballast_block::ClusterId;
use ballast_kubernetes::{Lossless, Objects};
use ballast_secure::{AUDIT, Authority, Certificates, Files, Identity, Key, Order, Role};
use k8s_openapi::ByteString;
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::ResourceExt;
use kube::api::ListParams;

use super::Context;
use crate::error::Problem;
use crate::limits::{LIFETIME, PAGE_REQUESTS};
use crate::names::{AUTHORITY, TRUST};
use crate::nodes::StorageNode;
use crate::now;
use crate::requests::{self, Outcome, Rejection};
use crate::stored::Stored;
use crate::trust::{Need, Trust};

/// The Secret with the certificate of the driver's controller, which the operator uses too.
const CONTROLLER: &str = "ballast-controller";

/// The Secret with the certificate of the backup worker.
const WORKER: &str = "ballast-worker";

/// Requests that one round answers: a few seconds of work, after which the other controllers run.
const ANSWERS_MAX: usize = 200;

fn files_in(secret: &Stored<'_, Secret>) -> Files {
    Files::new(secret.file("ca.pem"), secret.file("cert.pem"), secret.file("key.pem").into())
}

fn trust_in(stored: &Stored<'_, ConfigMap>) -> Trust {
    let data = stored.data();
    Trust::read(|key| data.get(key).cloned().unwrap_or_default())
}

fn order(identity: Identity, addresses: Vec<String>) -> Order {
    Order { addresses, ..Order::new(identity, now(), LIFETIME) }
}

/// The operator's stored certificate, if that is usable.
pub async fn own(cx: &Context<'_>) -> Result<Option<Arc<Certificates>>, Problem> {
    let stored = Stored::read(&cx.secrets, CONTROLLER).await?;
    Ok(Certificates::of(files_in(&stored)).ok().map(Arc::new))
}

/// The id that the certificates name, if any were issued.
pub async fn cluster_id(cx: &Context<'_>) -> Result<Option<String>, Problem> {
    let trust = trust_in(&Stored::read(&cx.config_maps, TRUST).await?);
    Ok(Some(trust.cluster).filter(|cluster| !cluster.is_empty()))
}

/// Each object is stored before anything is made from it, so two operators never sign with
/// different CAs.
pub async fn reconcile(
    cx: &Context<'_>,
    cluster: &str,
    nodes: &[StorageNode],
    has_worker: bool,
) -> Result<(), Problem> {
    let id = uuid::Uuid::try_parse(cluster).map_err(|_| Problem::NoId(cluster.to_owned()))?;
    let authority = keep_authority(cx, ClusterId(id)).await?;
    let stored = Stored::read(&cx.config_maps, TRUST).await?;
    let mut trust = trust_in(&stored);
    trust.follow(&authority, now());
    stored.write(trust.data()).await?;
    keep_certificate(cx, CONTROLLER, Role::Controller, &authority, &trust).await?;
    // Only a chart with a worker is sure to let the operator read that Secret.
    if has_worker {
        keep_certificate(cx, WORKER, Role::Backup, &authority, &trust).await?;
    }
    answer_all(cx, &authority, nodes).await
}

async fn keep_authority(cx: &Context<'_>, cluster: ClusterId) -> Result<Authority, Problem> {
    let stored = Stored::read(&cx.secrets, AUTHORITY).await?;
    let authority = match Authority::from_pem(stored.file("ca.pem"), &stored.file("ca-key.pem")) {
        Some(authority) if authority.cluster() == cluster => return Ok(authority),
        Some(other) => other.for_cluster(cluster, now())?,
        None if stored.exists() => return Err(Problem::NoAuthority),
        None => Authority::new(cluster, Key::generate()?, now())?,
    };
    let key = authority.key().pem();
    stored.write(&[("ca.pem", authority.certificate()), ("ca-key.pem", &key)]).await?;
    Ok(authority)
}

async fn keep_certificate(
    cx: &Context<'_>,
    secret: &'static str,
    role: Role,
    authority: &Authority,
    trust: &Trust,
) -> Result<(), Problem> {
    let stored = Stored::read(&cx.secrets, secret).await?;
    let mut files = files_in(&stored);
    if !matches!(trust.need(Some(&files), now()), Need::Nothing | Need::Waits) {
        let identity = Identity::new(role, "kubernetes").expect("the name is valid");
        files = authority.issue(&order(identity, Vec::new()), &Key::generate()?)?;
    }
    let trusted = trust.authorities.as_bytes();
    stored
        .write(&[("ca.pem", trusted), ("cert.pem", &files.chain), ("key.pem", files.key())])
        .await?;
    Ok(())
}

/// A request that can't be answered keeps no other request waiting.
async fn answer_all(
    cx: &Context<'_>,
    authority: &Authority,
    nodes: &[StorageNode],
) -> Result<(), Problem> {
    let mut cursor = Some(ListParams::default().fields(&requests::selector()).limit(PAGE_REQUESTS));
    let all = Objects::<CertificateSigningRequest>::all(cx.client);
    let (mut count, mut answered) = (0, Ok(()));
    while count < ANSWERS_MAX
        && let Some(page) = all.next_page(&mut cursor).await?
    {
        for request in page {
            if matches!(requests::outcome(&request), Outcome::Pending) {
                answered = answered.and(answer(cx, request, authority, nodes).await);
                count += 1;
            }
        }
    }
    answered
}

async fn answer(
    cx: &Context<'_>,
    mut request: Lossless<CertificateSigningRequest>,
    authority: &Authority,
    nodes: &[StorageNode],
) -> Result<(), Problem> {
    let (all, name) = (Objects::all(cx.client), request.name_any());
    let sign = || -> Result<_, Rejection> {
        let (identity, addresses) = requests::sender(&request, cx.namespace, nodes)?;
        let named = identity.to_string();
        Ok((named, authority.answer(&order(identity, addresses), &request.spec.request.0)?))
    };
    match sign() {
        Ok((identity, chain)) => {
            if requests::condition(&request, "Approved").is_none() {
                requests::add_condition(&mut request, "Approved", &identity);
                request = all.replace_part("approval", &request).await?;
            }
            request.status.get_or_insert_default().certificate = Some(ByteString(chain));
            tracing::info!(target: AUDIT, request = name, identity, "signing");
        }
        Err(rejection) => {
            let why = rejection.to_string();
            requests::add_condition(&mut request, "Failed", &why);
            tracing::warn!(target: AUDIT, request = name, why, "refused");
        }
    }
    all.replace_part("status", &request).await?;
    Ok(())
}
