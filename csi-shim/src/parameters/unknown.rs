//! Tells the author of a class all its unknown parameters at once, each with what to use instead.
//! Kubernetes lets nobody edit a class, so each further refusal would cost a new one.

use crate::error::Refusal;

/// Ours, how to use it, and what the drivers of AWS, Google, Azure and of other storage call it.
const COUNTERPARTS: [(&str, &str, &[&str]); 10] = [
    (
        "disks",
        " (nvme, ssd or hdd)",
        &["type", "volumeType", "skuName", "storageAccountType", "diskSelector"],
    ),
    ("iops", "", &["provisioned-iops-on-create", "DiskIOPSReadWrite"]),
    ("iopsPerGiB", "", &["iopsPerGB"]),
    ("throughput", " (MiB/s)", &["provisioned-throughput-on-create", "DiskMBpsReadWrite"]),
    ("burst", " (1 to 10 times the limit)", &["enableBursting"]),
    (
        "replicas",
        " (1, 3 or 5)",
        &["replica", "replication-type", "numberOfReplicas", "repl", "placementCount"],
    ),
    ("placement", " (spread or local)", &["dataLocality"]),
    ("encrypted", "", &["diskEncryptionType", "enable-confidential-storage"]),
    ("encryptionKey", "", &["kmsKeyId", "disk-encryption-kms-key", "diskEncryptionSetID"]),
    ("fsType", "", &["csi.storage.k8s.io/fstype"]),
];

/// What has its counterpart elsewhere or needs none, by how the name begins.
const OTHERWISE: [(&str, &[&str]); 5] = [
    ("use the StorageClass's allowedTopologies", &["zone", "location", "availability"]),
    ("label the claim instead", &["tag", "labels", "resource-tags"]),
    ("use ReadWriteMany with volumeMode Block", &["maxShares", "multiAttach"]),
    ("remove it, a limit that is too low is always raised", &["allowAutoIOPS"]),
    ("remove it, every write is on the disks when it is answered", &["cachingMode"]),
];

/// How many unknown parameters one refusal names. It travels in a header, which clients bound at
/// 8 KiB or more.
const UNKNOWN_PARAMETERS_MAX: usize = 24;

/// How many characters of each name it shows, for the same reason.
const UNKNOWN_NAME_CHARS_MAX: usize = 64;

/// Drivers differ in case and in dashes.
fn plain(name: &str) -> String {
    name.chars()
        .filter(|character| !matches!(character, '-' | '_' | ' '))
        .map(|character| character.to_ascii_lowercase())
        .collect()
}

fn remedy(name: &str, known: &[&str]) -> Option<String> {
    let name = plain(name);
    let is_it = |other: &&str| plain(other) == name;
    let misspelt = super::all_names().into_iter().find(is_it).map(|ours| (ours, ""));
    let foreign = COUNTERPARTS
        .iter()
        .find(|counterpart| counterpart.2.iter().any(is_it))
        .map(|counterpart| (counterpart.0, counterpart.1));
    match misspelt.or(foreign) {
        Some((ours, how)) if known.contains(&ours) => Some(format!("use {ours}{how}")),
        Some((ours, _)) => Some(format!("only a StorageClass can set {ours}")),
        None => {
            let begins = |start: &&str| name.starts_with(&plain(start));
            OTHERWISE
                .iter()
                .find(|advice| advice.1.iter().any(begins))
                .map(|advice| advice.0.to_owned())
        }
    }
}

/// Refuses unless all `names` are `known`.
pub(super) fn refuse<'a>(
    names: impl Iterator<Item = &'a str>,
    known: &[&str],
) -> Result<(), Refusal> {
    let mut unknown = names.filter(|name| !known.contains(name));
    let mut parts = Vec::new();
    for name in unknown.by_ref().take(UNKNOWN_PARAMETERS_MAX) {
        let shown = String::from_iter(name.escape_default().take(UNKNOWN_NAME_CHARS_MAX));
        let remedy = remedy(name, known).unwrap_or_else(|| "remove it".to_owned());
        parts.push(match parts.is_empty() {
            true => format!("parameter \"{shown}\" is unknown: {remedy}"),
            false => format!("so is \"{shown}\": {remedy}"),
        });
    }
    if parts.is_empty() {
        return Ok(());
    }
    if let more @ 1.. = unknown.count() {
        parts.push(format!("so are {more} more"));
    }
    parts.push(format!("the parameters are {}", known.join(", ")));
    Err(Refusal::ParametersUnknown(parts))
}
