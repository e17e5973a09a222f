//! Chooses the cluster's id, and decides whether a new cluster may be created.

use ballast_block::names::DRIVER;
use ballast_kubernetes::Objects;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt;
use kube::api::ListParams;

use super::{Context, certificates};
use crate::cluster::Cluster;
use crate::error::Problem;
use crate::record::{Record, Stage};
use crate::settings::{Settings, Tls};

/// PersistentVolumes in one answer: a cluster may have more than fit the pod's memory.
const PAGE_VOLUMES: u32 = 500;

/// Takes the id of existing certificates, or else draws one. Certificates for a newly drawn id
/// would be rejected by every running node.
pub async fn new_record(cx: &Context<'_>, settings: &Settings) -> Result<Record, Problem> {
    let drawn = std::fs::read_to_string("/proc/sys/kernel/random/uuid");
    let mut record = Record::new(drawn.map_err(Problem::NoEntropy)?.trim().to_owned());
    if settings.tls != Tls::Off
        && let Some(id) = certificates::cluster_id(cx).await?
    {
        record.take_id(&id)?;
    }
    Ok(record)
}

/// Takes the record a stage further, but to no new cluster while an old one may exist.
pub async fn advance(
    cx: &Context<'_>,
    record: &mut Record,
    cluster: &Cluster<'_>,
    are_all_asked: bool,
) -> Result<(), Problem> {
    let mut next = record.clone();
    next.advance(&cluster.survey().await)?;
    if record.stage == Stage::New && matches!(next.stage, Stage::Founding(_)) {
        check_has_no_volumes(cx).await?;
        if !are_all_asked {
            return Ok(());
        }
    }
    *record = next;
    Ok(())
}

async fn check_has_no_volumes(cx: &Context<'_>) -> Result<(), Problem> {
    let is_ours = |volume: &PersistentVolume| {
        let csi = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref());
        csi.is_some_and(|csi| csi.driver == DRIVER)
    };
    let volumes = Objects::<PersistentVolume>::all(cx.client);
    let mut cursor = Some(ListParams::default().limit(PAGE_VOLUMES));
    while let Some(page) = volumes.next_page(&mut cursor).await? {
        if let Some(volume) = page.iter().find(|volume| is_ours(volume)) {
            return Err(Problem::OldVolumes(volume.name_any()));
        }
    }
    Ok(())
}
