//! Names the full pool when a tool failed on a volume that finds no room: the tool itself saw I/O errors,
//! or no answer. Adds words, and never changes a refusal's code.

use std::time::Duration;

use ballast_api::{Client, v1 as api};
use tokio::runtime::Handle;

use crate::cluster::Asking;
use crate::error::Refusal;
use crate::host::HostError;

/// How long the cluster is asked: a tool that waited for room has used up the call's own time.
const ASK_TIME: Duration = Duration::from_secs(3);

/// The refusal with what the cluster says of the volume's room; as it is where that is well, or not known.
pub fn explain(asking: &Asking, id: &str, refusal: Refusal) -> Refusal {
    let is_of_a_tool = match &refusal {
        Refusal::Host(it) => matches!(**it, HostError::Program { .. } | HostError::Slow { .. }),
        // A killed tool holds the device while its writes wait: that is what repeated calls meet.
        Refusal::CheckFailed { .. } | Refusal::DeviceHeld { .. } => true,
        _ => false,
    };
    if !is_of_a_tool {
        return refusal;
    }
    match Handle::current().block_on(ask(&asking.anew(ASK_TIME), id)) {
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

/// Those of a status's reasons that say that this volume finds no room, and where.
fn lack(name: &str, replicas: &[api::Replica], reasons: &[api::HealthReason]) -> Option<String> {
    let is_wait = |it: &api::HealthReason| it.code == "writes-wait" && it.object == name;
    // The volume that fills a pool is held before that is full.
    let waits = reasons.iter().any(is_wait);
    let is_pool = |it: &api::HealthReason| {
        (it.code == "pool-full" || waits && it.code == "pool-nearly-full")
            && replicas.iter().any(|replica| replica.pool_id == it.object)
    };
    let found = reasons.iter().filter(|it| is_pool(it) || is_wait(it));
    let words: Vec<&str> = found.map(|it| it.message.as_str()).collect();
    (!words.is_empty()).then(|| words.join("; "))
}
