//! Generates the JSON form of the API's responses, which `ballastctl -o json` prints.
//!
//! A field has its name and its value, unless [`EXCEPTIONS`] lists it. An enum value is written as
//! in `data-loss`, and `bytes` fields are left out. Canonical protobuf JSON does not fit, because
//! it quotes 64-bit numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::Path;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use self::Form::{Computed, Hidden, NullIfEmpty, NullUnless, OmittedIfAbsent, Renamed, Secret};

#[derive(Clone, Copy, PartialEq)]
enum Form {
    Renamed(&'static str),
    /// `null` in place of 0 or an empty string.
    NullIfEmpty,
    /// `null` unless the named field of the same message is true.
    NullUnless(&'static str),
    /// Left out in place of `null`.
    OmittedIfAbsent,
    /// The result of the named method in `src/json.rs`. The message need not have such a field.
    Computed(&'static str),
    /// Left out, because the field means nothing to a reader.
    Hidden,
    /// Never written.
    Secret,
}

/// Messages, some of their fields, and the released form of those. A new field needs no row, unless
/// it holds a secret.
const EXCEPTIONS: &[(&str, &[&str], Form)] = &[
    ("Backup", &["schedule", "cluster_id", "claim", "handle"], NullIfEmpty),
    ("Backup", &["is_final"], Renamed("final")),
    ("BackupSeries", &["problem"], NullIfEmpty),
    ("BackupSeries", &["test"], Renamed("restore_test")),
    ("BlockOnReplica", &["write", "unknown"], NullIfEmpty),
    ("BlockOnReplica", &["crc"], Computed("crc_hex")),
    ("ClusterLevelResponse", &["next"], NullIfEmpty),
    ("Encryption", &["key_version"], NullIfEmpty),
    ("EnrolledNode", &["ca_key", "nvme_keys"], Secret),
    ("FollowBackupsResponse", &["kept_as"], NullIfEmpty),
    ("GetStatusResponse", &["leader_node"], NullIfEmpty),
    ("GetStatusResponse", &["counts"], Computed("totals")),
    ("GetVolumeResponse", &["writers"], Computed("writers_with_hosts")),
    ("HealthReason", &["since_ms"], NullIfEmpty),
    ("HealthReason", &["muted_until_ms"], OmittedIfAbsent),
    ("Job", &["schedule", "worker", "problem", "note"], NullIfEmpty),
    ("Key", &["fingerprint"], Computed("fingerprint_hex")),
    ("Lease", &["reason"], NullIfEmpty),
    ("ListTrashResponse", &["next_page_token"], Hidden),
    ("Node", &["version"], NullIfEmpty),
    ("Node", &["state"], Computed("state_name")),
    ("Node", &["role"], Computed("role_name")),
    ("PlainPool", &["left_bytes", "waits_for"], NullIfEmpty),
    ("PlainPool", &["pool_id"], Renamed("pool")),
    ("PlainPool", &["node_name"], Renamed("node")),
    ("PlannedMove", &["from_node", "to_node"], NullIfEmpty),
    ("Pool", &["path", "class"], NullIfEmpty),
    ("ReplacePoolResponse", &["least_bytes"], NullIfEmpty),
    ("ReplacePoolResponse", &["pool_id"], Renamed("pool")),
    ("Replica", &["term", "last_log_index", "applied_index"], NullUnless("live")),
    ("Replica", &["lag_bytes", "in_sync"], NullUnless("live")),
    ("Replica", &["role"], Computed("role_name")),
    ("RestoreTest", &["problem"], NullIfEmpty),
    ("RevealLeaseSecretsResponse", &["host_secret", "controller_secret"], Secret),
    ("Rollback", &["kept_as"], NullIfEmpty),
    ("Schedule", &["problem"], NullIfEmpty),
    ("Snapshot", &["phase"], Computed("phase_name")),
    ("Stall", &["last_error"], NullIfEmpty),
    ("Standby", &["snapshot", "problem"], NullIfEmpty),
    ("Volume", &["leader_node", "change_cancelled", "disks"], NullIfEmpty),
    ("Volume", &["origin"], Renamed("source")),
    ("Volume", &["claim"], Computed("claim_name")),
    ("Volume", &["backups"], OmittedIfAbsent),
    ("VolumeBackups", &["restored_from", "restored_number"], NullIfEmpty),
    ("VolumeOrigin", &["snapshot", "snapshot_id", "volume", "volume_id"], NullIfEmpty),
    ("Writer", &["epoch"], NullIfEmpty),
];

/// Messages whose JSON form has another shape, and is written by hand in `src/json.rs`.
const BY_HAND: &[&str] = &["TrashedVolume"];

/// The build fails for a field with one of these in its name that is not listed as [`Secret`].
const SECRET_WORDS: &[&str] = &["secret", "password", "passphrase", "credential", "private"];

/// Writes `json.rs` into `OUT_DIR`, for `src/json.rs` to include.
pub fn generate(files: &FileDescriptorSet) -> Result<(), Box<dyn Error>> {
    let messages = responses(files);
    for (name, fields, form) in EXCEPTIONS {
        let message = messages.get(name).ok_or(format!("no response contains a {name}"))?;
        let is_missing = |field: &&&str| message.field.iter().all(|known| known.name() != **field);
        if let Some(field) = fields.iter().find(is_missing)
            && !matches!(form, Computed(_))
        {
            return Err(format!("{name} has no field {field}").into());
        }
    }
    let mut code: String = files.file.iter().flat_map(|file| &file.enum_type).map(names).collect();
    for message in messages.values().filter(|message| !BY_HAND.contains(&message.name())) {
        code += &serializer(message)?;
    }
    Ok(std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("json.rs"), code)?)
}

/// The responses of all calls and the messages within them, by name.
fn responses(files: &FileDescriptorSet) -> BTreeMap<&str, &DescriptorProto> {
    let all = files.file.iter().flat_map(|file| &file.message_type);
    let all = BTreeMap::from_iter(all.map(|message| (message.name(), message)));
    let services = files.file.iter().flat_map(|file| &file.service);
    let calls = services.flat_map(|service| &service.method);
    let mut open = Vec::from_iter(calls.map(|call| call.output_type()));
    let mut found = BTreeMap::new();
    while let Some(path) = open.pop() {
        if let Some(&message) = path.rsplit('.').next().and_then(|name| all.get(name))
            && found.insert(message.name(), message).is_none()
        {
            // The nested types are the entries of maps.
            let entries = message.nested_type.iter().flat_map(|entry| &entry.field);
            open.extend(message.field.iter().chain(entries).map(|field| field.type_name()));
        }
    }
    found
}

fn names(values: &EnumDescriptorProto) -> String {
    let prefix = values.value[0].name().trim_end_matches("UNSPECIFIED");
    let mut arms = String::new();
    for value in values.value.iter().filter(|value| value.number() != 0) {
        let name = value.name().strip_prefix(prefix).unwrap_or(value.name());
        arms += &format!("{} => {:?}, ", value.number(), name.to_lowercase().replace('_', "-"));
    }
    format!(
        "impl v1::{} {{
            /// The value as users see it in tables and in JSON.
            pub fn name(self) -> &'static str {{ match self as i32 {{ {arms} _ => \"unknown\" }} }}
        }}\n",
        values.name()
    )
}

fn serializer(message: &DescriptorProto) -> Result<String, String> {
    let name = message.name();
    let rows = EXCEPTIONS.iter().filter(|row| row.0 == name);
    let forms = rows.flat_map(|(_, fields, form)| fields.iter().map(|field| (*field, *form)));
    let forms = BTreeMap::from_iter(forms);
    let mut entries = String::new();
    for field in &message.field {
        let (key, form) = (field.name(), forms.get(field.name()).copied());
        if SECRET_WORDS.iter().any(|word| key.contains(word)) && form != Some(Secret) {
            return Err(format!("list {name}.{key} as Secret in build/json.rs, or rename it"));
        }
        if field.oneof_index.is_some() && !field.proto3_optional() {
            return Err(format!("{name}.{key} is in a oneof: list {name} in BY_HAND"));
        }
        entries += &field_entry(field, form);
    }
    let declared = BTreeSet::from_iter(message.field.iter().map(|field| field.name()));
    for (key, form) in forms {
        if let Computed(method) = form
            && !declared.contains(key)
        {
            entries += &entry(key, &format!("self.{method}()"));
        }
    }
    Ok(format!(
        "impl Serialize for v1::{name} {{
            #[allow(unused_mut)]
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {{
                let mut map = serializer.serialize_map(None)?;
                {entries}
                map.end()
            }}
        }}\n"
    ))
}

fn field_entry(field: &FieldDescriptorProto, form: Option<Form>) -> String {
    let (key, stored) = (field.name(), format!("self.r#{}", field.name()));
    let value = match field.r#type() {
        Type::Bytes => return String::new(),
        Type::Enum if field.label() == Label::Repeated => {
            format!("Vec::from_iter({stored}().map(|value| value.name()))")
        }
        Type::Enum if field.proto3_optional() => format!("{stored}.map(|_| {stored}().name())"),
        Type::Enum => format!("{stored}().name()"),
        _ => stored.clone(),
    };
    match form {
        None => entry(key, &value),
        Some(Renamed(released)) => entry(released, &value),
        Some(NullIfEmpty) => entry(key, &format!("non_empty(&{value})")),
        Some(NullUnless(flag)) => entry(key, &format!("self.{flag}.then_some(&{value})")),
        Some(OmittedIfAbsent) => format!("if {stored}.is_some() {{ {} }}", entry(key, &value)),
        Some(Computed(method)) => entry(key, &format!("self.{method}()")),
        Some(Hidden | Secret) => String::new(),
    }
}

fn entry(key: &str, value: &str) -> String {
    format!("map.serialize_entry({key:?}, &{value})?;\n")
}
