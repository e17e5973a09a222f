//! Ends the replay copies of this host whose readers have lost their leases.
//!
//! ControllerUnpublishVolume does that at once. An administrator who ends a lease knows nothing of
//! the copy. The cluster then ends the copy's lease, from feature level 7 on, and deletes nothing.

use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

use ballast_attach::cluster::{Asking, Cluster};
use tokio::runtime::Handle;

use super::Worker;
use super::record::Record;
use crate::error::CallError;
use crate::replay;

/// How often the leases behind replay copies are checked, and the time for each check: a reader
/// whose lease was ended by hand reads its copy for that long.
const COPY_CHECK_TIME: Duration = Duration::from_secs(5);

/// Starts a thread that runs until the worker is dropped. Call it inside the runtime.
pub(super) fn start_upkeep(cluster: Cluster, worker: Weak<Worker>) {
    let runtime = Handle::current();
    std::thread::spawn(move || {
        // Copies that are deleted and still staged.
        let mut ended = BTreeSet::new();
        loop {
            std::thread::sleep(COPY_CHECK_TIME);
            let Some(worker) = worker.upgrade() else { return };
            let mut records = worker.records.all();
            ended.retain(|id: &String| records.iter().any(|record| record.attached().0 == id));
            records.retain(|record| record.copy.is_some() && !ended.contains(record.attached().0));
            for record in records {
                let (asking, volume) = (cluster.within(COPY_CHECK_TIME), &record.volume_id);
                match end_if_over(&worker, &runtime, &asking, &record) {
                    Ok(false) => {}
                    Ok(true) => {
                        tracing::warn!(volume, "the reader's lease has ended: its requests fail");
                        ended.insert(record.attached().0.to_owned());
                    }
                    Err(error) => tracing::debug!(volume, %error, "cannot check a reader's lease"),
                }
            }
        }
    });
}

/// Deletes the record's copy and fails its device's requests, if the reader's lease has ended.
fn end_if_over(
    worker: &Worker,
    runtime: &Handle,
    asking: &Asking,
    record: &Record,
) -> Result<bool, CallError> {
    let (volume, (copy, _)) = (&record.volume_id, record.attached());
    // Another cluster would know neither, while their own still serves them.
    let is_known = |id| runtime.block_on(asking.find(id)).map(|found| found.is_some());
    if !is_known(volume.as_str())? && !is_known(copy)? {
        return Ok(false);
    }
    if !runtime.block_on(replay::remove_if_over(asking, volume, record.epoch, copy))? {
        return Ok(false);
    }
    // A link would take a deleted volume for a server that lags, and keep its requests waiting.
    let _held = worker.hold(volume)?;
    worker.attacher(record).abort(&record.attachment())?;
    Ok(true)
}
