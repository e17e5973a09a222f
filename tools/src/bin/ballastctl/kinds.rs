//! Tells a user who has named a snapshot in place of a volume, or the reverse, or a volume in the
//! trash. Changes nothing.

use std::io::Write;

use ballast_api::{Client, v1};
use tonic::{Code, Status};

use crate::cli::{Command, VolumeCommand};
use crate::run::Failure;
use crate::snapshots::SnapshotCommand;

/// What a command expects a name to be.
#[derive(Clone, Copy)]
pub enum Named<'a> {
    Volume(&'a str),
    Snapshot(&'a str),
}

impl<'a> Named<'a> {
    /// The volume or snapshot that must exist for `command`.
    fn by(command: &'a Command) -> Option<Self> {
        use {SnapshotCommand as S, VolumeCommand as V};
        match command {
            Command::Volume(V::Create(it)) => {
                let volume = it.from_volume.as_deref().map(Self::Volume);
                volume.or(it.from_snapshot.as_deref().map(Self::Snapshot))
            }
            Command::Backup(crate::backups::BackupCommand::Create(it)) => it
                .volume
                .as_deref()
                .map(Self::Volume)
                .or(it.snapshot.as_deref().map(Self::Snapshot)),
            Command::Volume(V::Flatten(it)) => Some(Self::Volume(&it.volume)),
            Command::Volume(V::Rekey(it)) => Some(Self::Volume(&it.volume)),
            Command::Volume(V::Set(it)) => Some(Self::Volume(&it.volume)),
            Command::Volume(V::Manifest(it)) => Some(Self::Volume(&it.volume)),
            Command::Volume(V::Move(it)) => Some(Self::Volume(&it.volume)),
            Command::Volume(V::Attach(it)) => Some(Self::Volume(&it.volume)),
            Command::Volume(
                V::Show { volume } | V::Verify { volume } | V::Resize { volume, .. },
            )
            | Command::Snapshot(S::List { volume: Some(volume), .. }) => Some(Self::Volume(volume)),
            Command::Snapshot(
                S::Show { snapshot } | S::Verify { snapshot } | S::Attach { snapshot, .. },
            ) => Some(Self::Snapshot(snapshot)),
            Command::Snapshot(S::Create { volume, .. }) if volume.len() == 1 => {
                Some(Self::Volume(&volume[0]))
            }
            Command::Snapshot(S::Diff(it)) => Some(Self::Snapshot(&it.snapshot)),
            _ => None,
        }
    }

    /// What the name is instead, if another kind has it.
    async fn instead(self, client: &Client) -> Option<&'static str> {
        match self {
            Self::Volume(name) => {
                let request =
                    v1::GetSnapshotRequest { snapshot: name.to_owned(), ..Default::default() };
                client.get_snapshot(request).await.ok().map(|_| "snapshot")
            }
            Self::Snapshot(name) => {
                let request = v1::GetVolumeRequest { volume: name.to_owned(), fresh: false };
                if client.get_volume(request).await.is_ok() {
                    return Some("volume");
                }
                let request = v1::GetSnapshotGroupRequest { group: name.to_owned(), fresh: false };
                client.get_snapshot_group(request).await.ok().map(|_| "snapshot group")
            }
        }
    }

    async fn hint(self, client: &Client) -> Option<String> {
        if let Some(kind) = self.instead(client).await {
            return Some(format!("a {kind} has that name"));
        }
        let Self::Volume(name) = self else { return None };
        crate::trash::has(client, name)
            .await
            .then(|| "it is in the trash: `ballastctl trash restore` brings it back".to_owned())
    }

    /// Warns after a deletion that found nothing. That is no failure, so a script would go on.
    pub async fn warn_of_deletion(self, client: &Client) {
        let (Self::Volume(name) | Self::Snapshot(name)) = self;
        let warning = match self.instead(client).await {
            Some(kind) => format!("{name:?} is a {kind}: `ballastctl {kind} delete` deletes it"),
            None if matches!(self, Self::Volume(_)) && crate::trash::has(client, name).await => {
                format!("{name:?} is in the trash: `ballastctl trash purge` deletes it for good")
            }
            None => return,
        };
        // The command has succeeded even if the warning cannot be printed.
        let _ = writeln!(std::io::stderr(), "warning: {warning}");
    }
}

/// Adds to a refusal for an unknown name who has it instead.
pub async fn explain(client: &Client, command: &Command, failure: Failure) -> Failure {
    if let Failure::Refused(status) = &failure
        && status.code() == Code::NotFound
        && let Some(named) = Named::by(command)
        && let Some(hint) = named.hint(client).await
    {
        return Status::not_found(format!("{}; {hint}", status.message())).into();
    }
    failure
}
