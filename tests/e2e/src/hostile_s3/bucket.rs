//! The bucket's objects and settings, and the right answer to each request. Names must need no
//! escaping in XML.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use super::wire::{Call, Reply};

/// Entries in a page of a list: so few that even a small repository needs several pages.
const PAGE_ENTRIES: usize = 3;

/// The time at which every object claims to have been put.
const MODIFIED: &str = "2026-01-01T00:00:00.000Z";

#[derive(Default)]
pub struct Settings {
    /// The bucket reports the rule, but never carries it out.
    pub rule: Option<Rule>,
    pub keeps_versions: bool,
    /// The default retention in compliance mode, if the bucket has object lock.
    pub lock_days: Option<u32>,
    /// Whether equal contents get different ETags, as under SSE-KMS.
    pub has_opaque_etags: bool,
    /// Objects whose names contain this text are in the class `GLACIER`, and can't be read.
    pub archived: Option<&'static str>,
    /// Deletes of objects whose names contain this text are denied.
    pub undeletable: Option<&'static str>,
    /// The access key that a pod gets. The session token is the key with `-token` appended.
    pub pod_access_key: &'static str,
}

/// A lifecycle rule.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    pub id: &'static str,
    pub prefix: &'static str,
    pub effect: Effect,
}

/// What a lifecycle rule does to a current object after 30 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    Expire,
    Archive,
}

struct Version {
    /// Counts the bucket's puts and deletes, from 1.
    id: u64,
    /// `None` for the marker that a delete leaves.
    bytes: Option<Vec<u8>>,
    etag: String,
    /// The body of the last request that set the retention.
    retention: Option<Vec<u8>>,
}

#[derive(Default)]
pub struct Bucket {
    pub settings: Settings,
    /// Each name's versions, oldest first.
    objects: BTreeMap<String, Vec<Version>>,
    last_id: u64,
}

fn has_part(name: &str, part: Option<&str>) -> bool {
    part.is_some_and(|part| name.contains(part))
}

fn element(tag: &str, content: &str) -> String {
    format!("<{tag}>{content}</{tag}>")
}

impl Bucket {
    pub fn stored(&self, part: &str) -> Vec<String> {
        let mut names = Vec::new();
        for (name, versions) in self.objects.iter().filter(|(name, _)| name.contains(part)) {
            let with_bytes = versions.iter().filter(|version| version.bytes.is_some());
            names.extend(with_bytes.map(|_| name.clone()));
        }
        names
    }

    /// Returns the new version's ETag.
    fn add_version(&mut self, name: &str, bytes: Option<Vec<u8>>) -> String {
        self.last_id += 1;
        let mut hasher = DefaultHasher::new();
        (&bytes, self.settings.has_opaque_etags.then_some(self.last_id)).hash(&mut hasher);
        let etag = format!("\"{:032x}\"", hasher.finish());
        let versions = self.objects.entry(name.to_owned()).or_default();
        if !self.settings.keeps_versions {
            versions.clear();
        }
        versions.push(Version { id: self.last_id, bytes, etag: etag.clone(), retention: None });
        etag
    }

    /// The version that the request names, or else the newest.
    fn version(&mut self, name: &str, call: &Call) -> Option<&mut Version> {
        let wanted = call.parameter("versionId");
        let mut versions = self.objects.get_mut(name)?.iter_mut();
        versions.rfind(|version| wanted.is_none_or(|id| id.parse::<u64>() == Ok(version.id)))
    }

    fn with_expiration(&self, name: &str, reply: Reply) -> Reply {
        match self.settings.rule {
            Some(Rule { id, prefix, effect: Effect::Expire }) if name.starts_with(prefix) => {
                let date = "expiry-date=\"Sun, 01 Feb 2026 00:00:00 GMT\"";
                reply.with("x-amz-expiration", &format!("{date}, rule-id=\"{id}\""))
            }
            _ => reply,
        }
    }

    pub fn put(&mut self, name: &str, bytes: &[u8]) -> Reply {
        let etag = self.add_version(name, Some(bytes.to_vec()));
        let mut reply = Reply::new(200, "").with("etag", &etag);
        if self.settings.keeps_versions {
            reply = reply.with("x-amz-version-id", &self.last_id.to_string());
        }
        self.with_expiration(name, reply)
    }

    pub fn get(&mut self, name: &str, call: &Call) -> Reply {
        let is_archived = has_part(name, self.settings.archived);
        let Some(Version { bytes: Some(bytes), etag, .. }) = self.version(name, call) else {
            let is_of_version = call.parameter("versionId").is_some();
            return Reply::error(404, if is_of_version { "NoSuchVersion" } else { "NoSuchKey" });
        };
        if is_archived {
            return Reply::error(403, "InvalidObjectState");
        }
        let length = bytes.len();
        let reply = match call.header("range").and_then(first_and_last) {
            None => Reply::new(200, bytes.clone()),
            Some((first, _)) if first >= length => return Reply::error(416, "InvalidRange"),
            Some((first, last)) => {
                let last = last.min(length - 1);
                Reply::new(206, &bytes[first..=last])
                    .with("content-range", &format!("bytes {first}-{last}/{length}"))
            }
        };
        let reply = reply.with("etag", etag);
        self.with_expiration(name, reply)
    }

    /// Does what a lifecycle rule does to the current objects whose names contain `part`.
    pub fn expire(&mut self, part: &str) {
        for name in self.stored(part) {
            self.add_version(&name, None);
        }
    }

    /// False if the delete is denied.
    pub fn delete(&mut self, name: &str) -> bool {
        let is_allowed = !has_part(name, self.settings.undeletable);
        if is_allowed {
            self.add_version(name, None);
        }
        is_allowed
    }

    pub fn delete_all(&mut self, body: &str) -> Reply {
        let mut results = String::new();
        for name in body.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next()) {
            let key = element("Key", name);
            results += &match self.delete(name) {
                true => element("Deleted", &key),
                false => element("Error", &(key + "<Code>AccessDenied</Code><Message/>")),
            };
        }
        Reply::new(200, element("DeleteResult", &results))
    }

    /// One page of the current objects, or of all versions.
    pub fn list(&self, call: &Call, of_versions: bool) -> Reply {
        let after = call.parameter("continuation-token").or(call.parameter("key-marker"));
        let after_id = call.parameter("version-id-marker").and_then(|id| id.parse::<u64>().ok());
        let after = (after.unwrap_or_default(), Reverse(after_id.unwrap_or(0)));
        let mut entries = self.entries(call, of_versions);
        entries.retain(|position, _| *position > after);
        let is_truncated = entries.len() > PAGE_ENTRIES;
        let mut page = element("IsTruncated", &is_truncated.to_string());
        page.extend(entries.values().take(PAGE_ENTRIES).map(String::as_str));
        if let Some((name, Reverse(id))) = entries.keys().nth(PAGE_ENTRIES - 1)
            && is_truncated
        {
            page += &match of_versions {
                true => format!(
                    "<NextKeyMarker>{name}</NextKeyMarker>\
                     <NextVersionIdMarker>{id}</NextVersionIdMarker>"
                ),
                false => element("NextContinuationToken", name),
            };
        }
        let root = if of_versions { "ListVersionsResult" } else { "ListBucketResult" };
        Reply::new(200, element(root, &page))
    }

    /// The XML of a list's entries, by name and then the newest first. Folders and current objects
    /// have the id 0.
    fn entries(&self, call: &Call, of_versions: bool) -> BTreeMap<(&str, Reverse<u64>), String> {
        let prefix = call.parameter("prefix").unwrap_or_default();
        let mut entries = BTreeMap::new();
        for (name, versions) in &self.objects {
            let Some(rest) = name.strip_prefix(prefix) else { continue };
            let current = versions.last().filter(|version| version.bytes.is_some());
            let slash = rest.find('/').filter(|_| call.parameter("delimiter") == Some("/"));
            if let Some(slash) = slash.filter(|_| of_versions || current.is_some()) {
                let folder = &name[..=prefix.len() + slash];
                let xml = element("CommonPrefixes", &element("Prefix", folder));
                entries.insert((folder, Reverse(0)), xml);
            } else if of_versions {
                for version in versions {
                    let tag = if version.bytes.is_some() { "Version" } else { "DeleteMarker" };
                    let id = element("VersionId", &version.id.to_string());
                    let fields = [self.fields(name, version), id].concat();
                    entries.insert((name.as_str(), Reverse(version.id)), element(tag, &fields));
                }
            } else if let Some(version) = current {
                let xml = element("Contents", &self.fields(name, version));
                entries.insert((name.as_str(), Reverse(0)), xml);
            }
        }
        entries
    }

    fn fields(&self, name: &str, version: &Version) -> String {
        let (size, etag) = (version.bytes.as_ref().map_or(0, Vec::len), &version.etag);
        let class = if has_part(name, self.settings.archived) { "GLACIER" } else { "STANDARD" };
        format!(
            "<Key>{name}</Key><LastModified>{MODIFIED}</LastModified><ETag>{etag}</ETag>\
             <Size>{size}</Size><StorageClass>{class}</StorageClass>"
        )
    }

    pub fn lifecycle(&self) -> Reply {
        let Some(Rule { id, prefix, effect }) = self.settings.rule else {
            return Reply::error(404, "NoSuchLifecycleConfiguration");
        };
        let action = match effect {
            Effect::Expire => element("Expiration", "<Days>30</Days>"),
            Effect::Archive => {
                element("Transition", "<Days>30</Days><StorageClass>GLACIER</StorageClass>")
            }
        };
        let filter = element("Filter", &element("Prefix", prefix));
        let rule = format!("<Rule><ID>{id}</ID>{filter}<Status>Enabled</Status>{action}</Rule>");
        Reply::new(200, element("LifecycleConfiguration", &rule))
    }

    pub fn object_lock(&self) -> Reply {
        let Some(days) = self.settings.lock_days else {
            return Reply::error(404, "ObjectLockConfigurationNotFoundError");
        };
        let retention = format!("<Mode>COMPLIANCE</Mode><Days>{days}</Days>");
        let rule = element("Rule", &element("DefaultRetention", &retention));
        let lock = format!("<ObjectLockEnabled>Enabled</ObjectLockEnabled>{rule}");
        Reply::new(200, element("ObjectLockConfiguration", &lock))
    }

    /// Stores or returns a version's retention. No request removes a version, so none is enforced.
    pub fn retention(&mut self, name: &str, call: &Call) -> Reply {
        let Some(version) = self.version(name, call) else {
            return Reply::error(404, "NoSuchVersion");
        };
        if call.method == "PUT" {
            version.retention = Some(call.body.clone());
            return Reply::new(200, "");
        }
        match version.retention.clone() {
            Some(retention) => Reply::new(200, retention),
            None => Reply::error(404, "NoSuchObjectLockConfiguration"),
        }
    }
}

/// Reads `bytes=FIRST-LAST`.
fn first_and_last(range: &str) -> Option<(usize, usize)> {
    let (first, last) = range.strip_prefix("bytes=")?.split_once('-')?;
    Some((first.parse().ok()?, last.parse().ok()?))
}
