//! The trash: lists, restores and purges its volumes, and ends their time there.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ballast_api::{rpc, v1 as api};
use ballast_block::VolumeId;
use ballast_block::attributes::Attribute;
use ballast_cluster::trash::{self, Elapsed, TrashCommand, TrashError};
use ballast_cluster::{ClusterState, Volume};
use ballast_node::controller::{Controller, Requeue, Schedule};
use ballast_node::groups::Cover;
use ballast_secure::Role;

use crate::control::trash_clock::{tick, uncounted};
use crate::control::{Control, given};
use crate::error::{Result, invalid, unless};
use crate::events::Recorder;
use crate::server::{ADMINS, Audit, Context, Handler, Needs, READERS};
use crate::volumes::{page, remains};

/// The most seconds that pass before they are committed. A restart or a new leader loses them.
const COUNT_SECONDS: u64 = 600;

/// Volumes in the trash whose time one cluster command counts: about 32 KiB.
const TRASH_COUNTS_MAX: usize = 1000;

/// One round counts one second.
const ROUND: Duration = Duration::from_secs(1);

impl Handler for rpc::ListTrash {
    const ROLES: &[Role] = READERS;
    const NEEDS: Needs = Needs::Joined;

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let report = cx.report(Cover::All).await;
        let left = uncounted(cx).into_iter().map(|(time, left)| (time.volume.to_string(), left));
        let left = BTreeMap::from_iter(left);
        let list = move || {
            let page = page(&report, &request, |volume| volume.trashed.is_some())?;
            let one = |trashed: api::Volume| {
                Some(api::TrashedVolume {
                    seconds_left: *left.get(&trashed.id)?,
                    volume: Some(trashed),
                })
            };
            Ok(api::ListTrashResponse {
                volumes: page.volumes.into_iter().filter_map(one).collect(),
                next_page_token: page.next_page_token,
                keep_deleted_seconds: report.state.keep_deleted_seconds(),
            })
        };
        cx.compute(list).await?
    }
}

impl Handler for rpc::RestoreVolume {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("restore volume", format!("{} {}", request.volume, request.name).trim())
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let volume = cx.restore_volume(&request.volume, given(&request.name)).await?;
        if request.name.is_empty() {
            cx.audit.name(&volume);
        }
        Ok(api::RestoreVolumeResponse { volume: cx.show_volume(&volume).await })
    }
}

impl Handler for rpc::PurgeVolume {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        Audit::event("purge volume", &request.volume)
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let purged = cx.purge_volume(&request.volume).await?;
        cx.audit.set_changed(purged.is_some());
        Ok(purged.map_or_default(|id| remains(&cx.state(), id)))
    }
}

impl Handler for rpc::SetKeepDeleted {
    const ROLES: &[Role] = ADMINS;

    fn audit(request: &Self::Request) -> Option<Audit> {
        let time = Attribute::KeepDeleted.parse(&request.time).ok()?;
        Audit::event("keep deleted volumes", Attribute::KeepDeleted.text(time))
    }

    async fn run(cx: &Context, request: Self::Request) -> Result<Self::Response> {
        let seconds = Attribute::KeepDeleted.parse(&request.time).map_err(invalid)?;
        cx.decide(TrashCommand::KeepAll(seconds.unwrap_or(0))).await?;
        Ok(api::SetKeepDeletedResponse {})
    }
}

impl Control {
    /// Brings a volume back under `name`, or under its old one. A repeat by its id returns it
    /// again.
    pub async fn restore_volume(&self, name_or_id: &str, name: Option<&str>) -> Result<Volume> {
        self.read_barrier().await?;
        let restore = match trash::find(&self.state(), name_or_id) {
            Ok((volume, trashed)) => {
                let name = name.unwrap_or(&volume.name).to_owned();
                TrashCommand::Restore { volume: volume.id, deleted_at: trashed.deleted_at, name }
            }
            Err(error) => {
                // A volume that only has the name may be a new, empty one.
                let is_restored = |volume: &Volume| {
                    volume.is_live()
                        && volume.name != name_or_id
                        && name.is_none_or(|name| name == volume.name)
                };
                return self.find_volume(name_or_id).ok().filter(is_restored).ok_or(error);
            }
        };
        self.propose_about_volume(restore).await
    }

    /// Deletes a volume in the trash for good. Returns its id, if there was one and it is gone.
    pub(crate) async fn purge_volume(&self, name_or_id: &str) -> Result<Option<VolumeId>> {
        self.read_barrier().await?;
        let found = trash::find(&self.state(), name_or_id)
            .map(|(volume, trashed)| (volume.id, trashed.deleted_at));
        let Some((volume, deleted_at)) = unless(TrashError::NOT_IN_TRASH, found)? else {
            return Ok(None);
        };
        self.decide(TrashCommand::Purge { volume, deleted_at }).await?;
        Ok(trash::is_purged(&self.state(), volume).then_some(volume))
    }
}

/// Counts the trash's time on every node, and commits it on the cluster group's leader.
pub(crate) struct Expiry(pub(crate) Rc<Control>);

impl Controller for Expiry {
    type Key = ();
    type Memory = Recorder;
    const SCHEDULE: Schedule = Schedule::poll(ROUND);

    fn all(&self, _: &ClusterState) -> Vec<()> {
        vec![()]
    }

    async fn reconcile(&self, (): (), recorder: &mut Recorder) -> Requeue {
        let control = &*self.0;
        tick(control);
        let mut due = uncounted(control);
        // Once one time is long, all go with it, so that many volumes share a command.
        let are_all_due = due.iter().any(|(elapsed, _)| elapsed.seconds >= COUNT_SECONDS);
        due.retain(|&(_, left)| are_all_due || left == 0);
        for some in due.chunks(TRASH_COUNTS_MAX).filter(|_| control.is_in_charge()) {
            commit(control, some, recorder).await;
        }
        Requeue::After(ROUND)
    }
}

async fn commit(control: &Control, due: &[(Elapsed, u64)], recorder: &mut Recorder) {
    let named = |id| Some((id, control.state().volume(id)?.name.clone()));
    let over = Vec::from_iter(
        due.iter().filter(|(_, left)| *left == 0).filter_map(|(elapsed, _)| named(elapsed.volume)),
    );
    let count = TrashCommand::Count(due.iter().map(|&(elapsed, _)| elapsed).collect());
    // The next round tries again.
    let _ = control.decide(count).await;
    for (id, name) in over {
        if trash::is_purged(&control.state(), id) {
            recorder
                .record(
                    control,
                    format!("volume {name} ({id}) is purged: its time in the trash is over"),
                )
                .await;
        }
    }
}
