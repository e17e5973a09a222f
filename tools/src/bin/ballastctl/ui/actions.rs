//! The page's actions. Each is a command line of this program, with gaps that a form fills.
//!
//! The line that a plan shows is the one that is parsed and run, so the two can't differ.

use ballast_api::{Client, v1};
use ballast_cluster::{check_snapshot_name, check_volume_name};
use clap::Parser;
use tonic::Status;

use super::query::Query;
use super::survey::Survey;
use crate::commands::Cli;
use crate::context::Found;
use crate::failure::{Failure, required};

pub struct Action {
    /// In links.
    pub key: &'static str,
    /// On its button.
    pub label: &'static str,
    /// The call that the caller's role must allow.
    call: &'static str,
    pub about: About,
    /// Words in capitals are gaps. The flags of the fields follow. What can destroy data goes by
    /// id, since a request may be repeated at another node when the name has become another's.
    words: &'static str,
    pub fields: &'static [Field],
}

/// What an action is done to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum About {
    Cluster,
    Volume,
    Snapshot,
    Node,
    Backup,
}

pub struct Field {
    /// The flag, without its dashes; or `name`, for that gap.
    pub name: &'static str,
    pub label: &'static str,
    pub input: Input,
}

#[derive(Clone, Copy)]
pub enum Input {
    /// Text, with a hint.
    Required(&'static str),
    Optional(&'static str),
    /// The first is chosen at first.
    Choice(&'static [&'static str]),
    Repository,
    Switch,
}

const fn field(name: &'static str, label: &'static str, input: Input) -> Field {
    Field { name, label, input }
}

const NAME_HINT: Input = Input::Required("1 to 63 of a-z, 0-9 and -");
const NEW_VOLUME: Field = field("name", "Name of the new volume", NAME_HINT);
const SIZE_HINT: Input = Input::Required("such as 512MiB or 100GiB");
const REPLICAS: Field = field("replicas", "Replicas", Input::Choice(&["3", "1", "5"]));

const LIMITS: &[Field] = &[
    field("iops", "IOPS", Input::Optional("at least 100, or unlimited; empty keeps it")),
    field(
        "throughput",
        "Throughput",
        Input::Optional("at least 16MiB, or unlimited; empty keeps it"),
    ),
    field("burst", "Burst", Input::Optional("1 to 10 times the limits; empty keeps it")),
];

const fn action(
    (key, label): (&'static str, &'static str),
    (call, about): (&'static str, About),
    words: &'static str,
    fields: &'static [Field],
) -> Action {
    Action { key, label, call, about, words, fields }
}

const ALL: &[Action] = &[
    action(
        ("create", "Create a volume"),
        ("CreateVolume", About::Cluster),
        "volume create NAME --wait",
        &[
            NEW_VOLUME,
            field("size", "Size", SIZE_HINT),
            REPLICAS,
            field("encrypted", "Encrypt it, with the key “default”", Input::Switch),
        ],
    ),
    action(
        ("grow", "Grow"),
        ("ResizeVolume", About::Volume),
        "volume resize VOLUME",
        &[field("size", "New size", SIZE_HINT)],
    ),
    action(
        ("snapshot", "Take a snapshot"),
        ("CreateSnapshot", About::Volume),
        "snapshot create NAME --volume VOLUME",
        &[field("name", "Name of the snapshot", NAME_HINT)],
    ),
    action(
        ("clone", "Clone"),
        ("CloneVolume", About::Volume),
        "volume create NAME --from-volume VOLUME --wait",
        &[NEW_VOLUME],
    ),
    action(
        ("back-up", "Back up"),
        ("CreateBackup", About::Volume),
        "backup create --volume VOLUME",
        &[field("to", "Repository", Input::Repository)],
    ),
    action(
        ("limits", "Change limits"),
        ("ModifyVolume", About::Volume),
        "volume set VOLUME",
        LIMITS,
    ),
    action(
        ("replicas", "Change replicas"),
        ("ChangeReplicas", About::Volume),
        "volume set VOLUME-ID",
        &[REPLICAS],
    ),
    action(("delete", "Delete"), ("DeleteVolume", About::Volume), "volume delete VOLUME-ID", &[]),
    action(
        ("clone-snapshot", "Clone"),
        ("CloneVolume", About::Snapshot),
        "volume create NAME --from-snapshot SNAPSHOT --wait",
        &[NEW_VOLUME],
    ),
    action(
        ("roll-back", "Roll back"),
        ("RollbackVolume", About::Snapshot),
        "volume rollback VOLUME-ID --to SNAPSHOT-ID",
        &[],
    ),
    action(
        ("restore", "Restore"),
        ("RestoreBackup", About::Backup),
        "volume create NAME --from-backup BACKUP",
        &[NEW_VOLUME, REPLICAS],
    ),
    action(("cordon", "Cordon"), ("CordonNode", About::Node), "node cordon NODE", &[]),
    action(("uncordon", "Uncordon"), ("CordonNode", About::Node), "node uncordon NODE", &[]),
    action(("drain", "Drain"), ("DrainNode", About::Node), "node drain NODE", &[]),
    action(
        ("maintenance", "Begin maintenance"),
        ("SetMaintenance", About::Node),
        "node maintenance NODE --timeout 10m",
        &[field("for", "Ends at the latest after", Input::Choice(&["1h", "15m", "4h", "24h"]))],
    ),
    action(
        ("end-maintenance", "End maintenance"),
        ("SetMaintenance", About::Node),
        "node maintenance NODE --end",
        &[],
    ),
];

/// What a link names by its id, as the cluster has it now.
#[derive(Default)]
pub struct Subject {
    pub volume: Option<v1::Volume>,
    /// A host without a lease has that volume open for writing.
    pub has_unleased_writer: bool,
    pub snapshot: Option<v1::Snapshot>,
    pub node: Option<v1::Node>,
    pub backup: Option<String>,
}

/// An action, with what it is about and what its form has.
pub struct Asked<'a> {
    pub action: &'static Action,
    pub subject: Subject,
    pub form: &'a Query,
}

impl Subject {
    pub fn name(&self) -> Option<&str> {
        let of_volumes = self
            .snapshot
            .as_ref()
            .map(|snapshot| &snapshot.name)
            .or(self.volume.as_ref().map(|volume| &volume.name));
        of_volumes
            .or(self.node.as_ref().map(|node| &node.name))
            .or(self.backup.as_ref())
            .map(|name| &**name)
    }
}

impl Action {
    /// The action with that key, if the caller's role allows it.
    pub fn allowed(survey: &Survey, key: &str) -> Option<&'static Self> {
        ALL.iter().find(|action| {
            action.key == key && survey.allowed_calls.iter().any(|call| call == action.call)
        })
    }

    /// Asks anew, so that a name which has passed to another volume is never acted on.
    pub async fn subject(
        &self,
        client: &Client,
        survey: &Survey,
        id: &str,
    ) -> Result<Subject, Failure> {
        let (mut subject, mut volume) = (Subject::default(), id.to_owned());
        match self.about {
            About::Cluster | About::Volume => {}
            About::Backup => subject.backup = Some(id.to_owned()),
            About::Node => {
                let found = survey.nodes.iter().find(|node| node.id.to_string() == id);
                let unknown = || Status::not_found(format!("there is no node {id:?}"));
                subject.node = Some(found.ok_or_else(unknown)?.clone());
            }
            About::Snapshot => {
                let request =
                    v1::GetSnapshotRequest { snapshot: volume, fresh: true, with_space: false };
                let found = client.get_snapshot(request).await?.snapshot;
                let found = required(found, "snapshot")?;
                volume = found.volume_id.clone();
                subject.snapshot = Some(found);
            }
        }
        if self.words.contains("VOLUME") {
            let Found { volume, answer } = Found::read(client, &volume, true).await?;
            subject.has_unleased_writer = answer.writers.iter().any(|writer| writer.epoch == 0);
            if volume.phase() == v1::VolumePhase::Deleting {
                return Err(Status::not_found(format!("volume {} is deleted", volume.name)).into());
            }
            subject.volume = Some(volume);
        }
        Ok(subject)
    }

    /// Whether the cluster still has the work to do when the command has ended.
    pub fn only_begins(&self) -> bool {
        ["back-up", "restore", "replicas", "drain"].contains(&self.key)
    }

    fn new_name(&self, name: &str) -> Result<String, String> {
        let check = if self.key == "snapshot" { check_snapshot_name } else { check_volume_name };
        check(name).map(|()| name.to_owned()).map_err(|error| error.to_string())
    }

    /// The command line and its text, or what is wrong with the form.
    pub fn command(&self, subject: &Subject, form: &Query) -> Result<(Cli, String), String> {
        let mut words = vec!["ballastctl".to_owned()];
        for word in self.words.split(' ') {
            words.push(match word {
                "NAME" => self.new_name(form.get("name"))?,
                "VOLUME-ID" => value(subject.volume.as_ref().map_or("", |volume| &volume.id))?,
                "SNAPSHOT-ID" => {
                    value(subject.snapshot.as_ref().map_or("", |snapshot| &snapshot.id))?
                }
                "VOLUME" => value(subject.volume.as_ref().map_or("", |volume| &volume.name))?,
                "SNAPSHOT" | "NODE" | "BACKUP" => value(subject.name().unwrap_or_default())?,
                word => word.to_owned(),
            });
        }
        let length = words.len();
        for Field { name, input, .. } in self.fields.iter().filter(|field| field.name != "name") {
            match (input, form.get(name)) {
                (Input::Optional(_) | Input::Switch, "") => {}
                (Input::Switch, _) => words.push(format!("--{name}")),
                (_, given) => words.extend([format!("--{name}"), value(given)?]),
            }
        }
        if self.key == "limits" && words.len() == length {
            return Err("Fill in at least one limit.".to_owned());
        }
        let line =
            shlex::try_join(words.iter().map(|word| &**word)).map_err(|error| error.to_string())?;
        // The rest of clap's message is about its usage.
        let first_line = |error: clap::Error| {
            error.to_string().lines().next().unwrap_or_default().replacen("error: ", "", 1)
        };
        Ok((Cli::try_parse_from(words).map_err(first_line)?, line))
    }
}

/// A value must stay one, and never become a flag.
fn value(text: &str) -> Result<String, String> {
    match text {
        "" => Err("Fill in every field that is not optional.".to_owned()),
        _ if text.starts_with('-') => Err(format!("{text:?} is not valid: it begins with a dash.")),
        _ => Ok(text.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(key: &str, form: &str) -> Result<String, String> {
        let volume = v1::Volume { name: "db".into(), id: "its-id".into(), ..Default::default() };
        let action = ALL.iter().find(|action| action.key == key).unwrap();
        let snapshot = v1::Snapshot { name: "s".into(), id: "s-id".into(), ..Default::default() };
        let snapshot = (action.about == About::Snapshot).then_some(snapshot);
        let subject = Subject { volume: Some(volume), snapshot, ..Subject::default() };
        action.command(&subject, &Query::parse(form)).map(|command| command.1)
    }

    #[test]
    fn every_action_is_a_command_line() {
        for action in ALL {
            let form = "name=a&size=1GiB&replicas=3&to=b&iops=100&for=1h&encrypted=on";
            assert_eq!(line(action.key, form).err(), None, "{}", action.key);
        }
    }

    #[test]
    fn what_is_typed_is_one_value() {
        let expected = "ballastctl backup create --volume db --to \"a --yes; rm 'b\"";
        assert_eq!(line("back-up", "to=+a+--yes%3B+rm+%27b+&why=unasked").unwrap(), expected);
        assert!(line("back-up", "to=--endpoint%3Delsewhere").unwrap_err().contains("dash"));
        assert!(line("clone", "name=My+DB").unwrap_err().contains("a-z"));
        assert!(line("grow", "size=1G").unwrap_err().contains("GiB"));
        assert!(line("limits", "iops=").is_err() && line("grow", "").is_err());
    }
}
