//! The contracts of the [`Env`] traits, as checks that every implementation runs.
//!
//! Owns only the checks. A failing check panics and names the broken contract. Checks leave nothing
//! behind but files in the folder they were given. [`all`] runs every check.

pub mod clock;
pub mod disk;
pub mod network;
pub mod spawn;

use std::path::Path;

use crate::Env;
use crate::network::Address;

/// Runs every check. `folder` must exist and be empty. `env` must be able to listen on `address`
/// (TCP, port 0) and connect to it.
pub async fn all(env: &Env, folder: &Path, address: &Address) {
    clock::all(env).await;
    spawn::all(env).await;
    disk::all(env, folder).await;
    network::all(env, address).await;
}

/// Runs all futures at once, and waits for all.
async fn together<T: 'static>(
    env: &Env,
    futures: Vec<impl Future<Output = T> + 'static>,
) -> Vec<T> {
    let mut results = Vec::new();
    for future in futures {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let _detached = env.spawn(async move { drop(sender.send(future.await)) });
        results.push(receiver);
    }
    let mut values = Vec::new();
    for result in results {
        values.push(result.await.expect("the task ran to its end"));
    }
    values
}
