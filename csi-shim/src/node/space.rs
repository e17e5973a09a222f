//! Names the full pool when a tool fails on a volume that is out of space, since the tool itself
//! sees only I/O errors or a hang. Extends the message and never changes the refusal's code.

use std::time::Duration;

use ballast_api::{Client, v1 as api};
use ballast_attach::cluster::Asking;
use ballast_attach::host::HostError;
use tokio::runtime::Handle;

use crate::error::Refusal;

/// Timeout for asking which pool is full: a tool that waited for space has used up the call's
/// deadline.
const SPACE_QUERY_TIME: Duration = Duration::from_secs(3);

/// Adds the cluster's explanation to `refusal` if the volume is known to be out of space.
pub fn explain(asking: &Asking, id: &str, refusal: Refusal) -> Refusal {
    let is_of_a_tool = match &refusal {
        Refusal::Host(it) => matches!(**it, HostError::Program { .. } | HostError::Slow { .. }),
        // Repeated calls get `DeviceHeld`: a killed tool holds the device while its writes wait.
        Refusal::CheckFailed { .. } | Refusal::DeviceHeld { .. } => true,
        _ => false,
    };
    if !is_of_a_tool {
        return refusal;
    }
    match Handle::current().block_on(ask(&asking.anew(SPACE_QUERY_TIME), id)) {
        Some(pools) => {
            Refusal::SpaceLacks { volume: id.to_owned(), pools, seen: Box::new(refusal) }
        }
        None => refusal,
    }
}

async fn ask(asking: &Asking, id: &str) -> Option<String> {
    let (volume, replicas) = asking.volume(id).await.ok()?;
    let status = |client: Client| async move { client.get_status(api::GetStatusRequest {}).await };
    lack(&volume.name, &replicas, &asking.ask(status).await.ok()?.reasons)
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
