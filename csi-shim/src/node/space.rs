//! Names the full pool when a tool fails on a volume that is out of space, since the tool itself
//! sees only I/O errors or a hang. Extends the message and never changes the error's code.

use std::time::Duration;

use ballast_api::v1 as api;
use ballast_attach::cluster::Asking;
use ballast_attach::host::HostError;
use tokio::runtime::Handle;

use crate::error::CallError;

/// Timeout for asking which pool is full: a tool that waited for space has used up the call's
/// deadline.
const SPACE_QUERY_TIME: Duration = Duration::from_secs(3);

/// Adds the cluster's explanation to `error` if the volume is known to be out of space.
pub fn explain(asking: &Asking, id: &str, error: CallError) -> CallError {
    let is_of_a_tool = match &error {
        CallError::Host(cause) => {
            matches!(**cause, HostError::Program { .. } | HostError::Slow { .. })
        }
        // Repeated calls get `DeviceHeld`: a killed tool holds the device while its writes wait.
        CallError::CheckFailed { .. } | CallError::DeviceHeld { .. } => true,
        _ => false,
    };
    if !is_of_a_tool {
        return error;
    }
    match Handle::current().block_on(ask(&asking.anew(SPACE_QUERY_TIME), id)) {
        Some(pools) => {
            CallError::SpaceLacks { volume: id.to_owned(), pools, seen: Box::new(error) }
        }
        None => error,
    }
}

async fn ask(asking: &Asking, id: &str) -> Option<String> {
    let (volume, replicas) = asking.volume(id).await.ok()?;
    lack(&volume.name, &replicas, &asking.status().await.ok()?.reasons)
}

/// Joins the status reasons that show that this volume is out of space, and in which pools.
fn lack(name: &str, replicas: &[api::Replica], reasons: &[api::HealthReason]) -> Option<String> {
    let is_wait =
        |reason: &api::HealthReason| reason.code == "writes-wait" && reason.object == name;
    // Writes to the volume that is filling a pool are held before the pool is full.
    let waits = reasons.iter().any(is_wait);
    let is_pool = |reason: &api::HealthReason| {
        (reason.code == "pool-full" || waits && reason.code == "pool-nearly-full")
            && replicas.iter().any(|replica| replica.pool_id == reason.object)
    };
    let found = reasons.iter().filter(|reason| is_pool(reason) || is_wait(reason));
    let words: Vec<&str> = found.map(|reason| reason.message.as_str()).collect();
    (!words.is_empty()).then(|| words.join("; "))
}
