//! Tells a user who has named a snapshot in place of a volume, or the reverse, or a volume in the
//! trash. Changes nothing.

use std::io::Write;

use ballast_api::{Client, v1};
use tonic::Status;

/// What a command expects a name to be.
#[derive(Clone, Copy)]
pub enum Named<'a> {
    Volume(&'a str),
    Snapshot(&'a str),
}

impl Named<'_> {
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

    /// What to add to the error that the name is unknown.
    pub async fn hint(self, client: &Client) -> Option<String> {
        if let Some(kind) = self.instead(client).await {
            return Some(format!("a {kind} has that name"));
        }
        let Self::Volume(name) = self else { return None };
        is_in_trash(client, name)
            .await
            .then(|| "it is in the trash: `ballastctl trash restore` brings it back".to_owned())
    }

    /// Warns after a deletion that found nothing. That is no failure, so a script would go on.
    pub async fn warn_of_deletion(self, client: &Client) {
        let (Self::Volume(name) | Self::Snapshot(name)) = self;
        let warning = match self.instead(client).await {
            Some(kind) => format!("{name:?} is a {kind}: `ballastctl {kind} delete` deletes it"),
            None if matches!(self, Self::Volume(_)) && is_in_trash(client, name).await => {
                format!("{name:?} is in the trash: `ballastctl trash purge` deletes it for good")
            }
            None => return,
        };
        // The command has succeeded even if the warning cannot be printed.
        let _ = writeln!(std::io::stderr(), "warning: {warning}");
    }
}

async fn is_in_trash(client: &Client, volume: &str) -> bool {
    trash(client).await.is_ok_and(|trash| !ids_in_trash(&trash, volume).is_empty())
}

/// All pages of the trash.
pub async fn trash(client: &Client) -> Result<v1::ListTrashResponse, Status> {
    let (mut volumes, mut page_token) = (Vec::new(), String::new());
    loop {
        let page = client.list_trash(v1::ListVolumesRequest { page_size: 0, page_token }).await?;
        volumes.extend(page.volumes);
        if page.next_page_token.is_empty() {
            return Ok(v1::ListTrashResponse { volumes, ..page });
        }
        page_token = page.next_page_token;
    }
}

pub fn ids_in_trash<'a>(trash: &'a v1::ListTrashResponse, name_or_id: &str) -> Vec<&'a str> {
    let volumes = trash.volumes.iter().filter_map(|trashed| trashed.volume.as_ref());
    let found = volumes.filter(|volume| volume.name == name_or_id || volume.id == name_or_id);
    found.map(|volume| &*volume.id).collect()
}
