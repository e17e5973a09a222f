//! The snapshots and clones of the cluster in memory.

use ballast_api::v1 as api;
use ballast_api::v1::volume_source::Source;
use tonic::{Code, Status};

use super::{Fake, State};

/// When every snapshot is taken.
const NOW_MS: u64 = 1_700_000_000_250;

#[derive(Default)]
pub struct Snapshots {
    all: Vec<api::Snapshot>,
    /// New snapshots are recorded but not cut, and the call fails with this code.
    uncut: Option<Code>,
    /// All calls about snapshots and clones fail with this code.
    refused: Option<Code>,
}

impl Fake {
    /// Records new snapshots, and then fails with this code before they are cut.
    pub fn hold_cuts(&self, code: Option<Code>) {
        self.state().snapshots.uncut = code;
    }

    /// Refuses all calls about snapshots and clones with this code.
    pub fn refuse_snapshots(&self, code: Option<Code>) {
        self.state().snapshots.refused = code;
    }

    /// Gives a snapshot a reader.
    pub fn read_snapshot(&self, id: &str, host: &str) {
        let lease = api::SnapshotLease { host: host.to_owned(), ..Default::default() };
        self.state().snapshots.find(id).expect("it is there").leases.push(lease);
    }

    /// The id of a snapshot, cut or not.
    pub fn snapshot_id(&self, name: &str) -> String {
        self.state().snapshots.find(name).expect("it is there").id.clone()
    }

    /// Names of all snapshots.
    pub fn snapshot_names(&self) -> Vec<String> {
        self.state().snapshots.all.iter().map(|snapshot| snapshot.name.clone()).collect()
    }
}

impl Snapshots {
    fn admit(&self) -> Result<(), Status> {
        self.refused.map_or(Ok(()), |code| Err(Status::new(code, "the cluster's words")))
    }

    fn find(&mut self, snapshot: &str) -> Result<&mut api::Snapshot, Status> {
        self.admit()?;
        let found =
            self.all.iter_mut().find(|known| known.id == snapshot || known.name == snapshot);
        found.ok_or_else(|| Status::not_found(format!("there is no snapshot {snapshot:?}")))
    }

    /// A node's own copy lags for ever here, so a caller that does not ask for `fresh` is noticed.
    pub(super) fn get(
        &mut self,
        request: &api::GetSnapshotRequest,
    ) -> Result<api::Snapshot, Status> {
        let found = self.find(&request.snapshot)?.clone();
        let lagging = api::SnapshotPhase::Cutting as i32;
        Ok(api::Snapshot { phase: if request.fresh { found.phase } else { lagging }, ..found })
    }

    pub(super) fn delete(&mut self, request: &api::DeleteSnapshotRequest) -> Result<bool, Status> {
        self.admit()?;
        let Ok(found) = self.find(&request.snapshot).cloned() else { return Ok(false) };
        if let Some(lease) = found.leases.first().filter(|_| !request.force) {
            return Err(Status::failed_precondition(format!("{} reads it", lease.host)));
        }
        self.all.retain(|other| other.id != found.id);
        Ok(true)
    }
}

impl State {
    pub(super) fn cut(
        &mut self,
        request: api::CreateSnapshotRequest,
    ) -> Result<api::Snapshot, Status> {
        self.snapshots.admit()?;
        if self.snapshots.find(&request.name).is_err() {
            let volume = self.find(&request.volume)?.clone();
            self.numbers += 1;
            self.snapshots.all.push(api::Snapshot {
                id: format!("00000000-0000-4000-9000-{:012x}", self.numbers),
                name: request.name.clone(),
                volume_id: volume.id,
                phase: api::SnapshotPhase::Cutting as i32,
                size_bytes: volume.size_bytes,
                created_at_ms: NOW_MS,
                ..Default::default()
            });
        }
        let uncut = self.snapshots.uncut;
        let snapshot = self.snapshots.find(&request.name)?;
        if snapshot.volume_id != request.volume {
            return Err(Status::already_exists("it is of another volume"));
        }
        if let Some(code) = uncut {
            return Err(Status::new(code, "it is not cut yet"));
        }
        snapshot.phase = api::SnapshotPhase::Ready as i32;
        Ok(snapshot.clone())
    }

    /// At most two snapshots, whatever was asked for.
    pub(super) fn page(
        &mut self,
        request: &api::ListSnapshotsRequest,
    ) -> Result<api::ListSnapshotsResponse, Status> {
        self.snapshots.admit()?;
        let after = match request.page_token.as_str() {
            "" => Some(""),
            token => token.strip_prefix("after/"),
        };
        let after = after.ok_or_else(|| Status::invalid_argument("no token of mine"))?;
        let is_wanted =
            |one: &&api::Snapshot| request.volume.is_empty() || one.volume_id == request.volume;
        let all: Vec<_> = self.snapshots.all.iter().filter(is_wanted).cloned().collect();
        if all.is_empty() && !request.volume.is_empty() {
            self.find(&request.volume)?;
        }
        let mut snapshots: Vec<_> = all.into_iter().filter(|one| *one.id > *after).collect();
        let size = if request.page_size == 1 { 1 } else { 2 };
        let more = snapshots.len() > size;
        snapshots.truncate(size);
        let last = snapshots.last().filter(|_| more).map(|one| format!("after/{}", one.id));
        Ok(api::ListSnapshotsResponse { snapshots, next_page_token: last.unwrap_or_default() })
    }

    pub(super) fn origin(
        &mut self,
        source: &api::VolumeSource,
    ) -> Result<api::VolumeOrigin, Status> {
        self.snapshots.admit()?;
        let (snapshot_id, volume_id) = match source.source.as_ref().expect("the driver names one") {
            Source::Volume(volume) => (String::new(), self.find(volume)?.id.clone()),
            Source::Snapshot(snapshot) => {
                let found = self.snapshots.find(snapshot)?;
                (found.id.clone(), found.volume_id.clone())
            }
        };
        Ok(api::VolumeOrigin { snapshot_id, volume_id, ..Default::default() })
    }
}
