//! The control plane: the handler of each call of the API, and the cluster-wide controllers.
//!
//! Each feature has one file or directory with its handlers, its API views, its errors and its
//! background work. `ballastd` and the simulator run the same code, through [`Server::serve`]. The
//! `cluster` crate decides what a command does, and the `node` crate carries that out. Not on the
//! write path.
//!
//! | layer | job |
//! |---|---|
//! | features, such as [`volumes`] | one `Handler` for each call, and `Controller`s |
//! | [`mod@server`] | roles, audit lines, and the way from a listener to the shards |
//! | `status` | the reasons of `ballastctl status` |
//! | `report` | the cluster's state with the nodes' reports, which the views are made from |
//! | `control` | a shard's access to the cluster: lookups, proposals, waits |

mod authorities;
pub mod backups;
pub mod changed_blocks;
mod control;
mod enrolment;
pub mod error;
mod events;
#[cfg(test)]
mod fixtures;
pub mod keys;
pub mod leases;
mod monitoring;
mod nodes;
mod onsets;
mod planner;
mod pools;
pub mod replicas;
mod report;
mod rewrites;
mod security;
pub mod server;
pub mod snapshot_groups;
pub mod snapshots;
mod status;
mod survey;
mod trash;
mod verify;
pub mod volumes;

use std::rc::Rc;
use std::sync::Arc;

use ballast_api::rpc;
use ballast_block::ShardId;
use ballast_env::Env;
use ballast_node::config::NodeConfig;
use ballast_node::error::StartNodeError;
use ballast_node::security::Security;
use ballast_node::shards::ShardWiring;

use crate::error::Result;
use crate::server::{Process, Route, Routed};

pub use crate::control::{Control, Node, READY_MAX};
pub use crate::enrolment::{reachable_endpoint, with_host_of};
pub use crate::security::Admitted;
pub use crate::server::Server;

macro_rules! routes {
    ($($call:ident)*) => { &[$(<rpc::$call as Routed>::ROUTE),*] };
}

/// A call of the proto files that has no handler fails to compile here.
static ROUTES: &[Route] = ballast_api::with_all_calls!(routes);

/// The server of all calls, for the shards of `process`.
pub fn server(process: impl Process + 'static, security: Arc<Security>) -> Server {
    Server::new(Box::new(process), security, ROUTES)
}

/// Starts one shard of a node, with its controllers. `overcommit_percent` limits the provisioned
/// size of all volumes, in percent of the pools' capacity.
pub async fn start(
    env: Env,
    config: NodeConfig,
    wiring: ShardWiring,
    overcommit_percent: Option<u64>,
) -> Result<Node, StartNodeError> {
    let node = Node::new(
        ballast_node::node::Node::start_at(env, config, wiring).await?,
        overcommit_percent,
    );
    run_controllers(&node);
    Ok(node)
}

fn run_controllers(node: &Node) {
    let control = || Rc::clone(node.control());
    node.run_controller(planner::Planner(control()));
    if node.shard() != ShardId(0) {
        return;
    }
    node.run_controller(events::NodeEvents(control()));
    node.run_controller(trash::Expiry(control()));
    node.run_controller(replicas::Verifications(control()));
    node.run_controller(replicas::GoalReductions(control(), Default::default()));
    node.run_controller(snapshot_groups::OwedGroups(control()));
    node.run_controller(snapshot_groups::PendingGroups(control()));
    node.run_controller(backups::housekeeping::Housekeeping(control()));
    node.run_controller(backups::standby::Standbys::new(control()));
    node.run_controller(backups::orphans::OrphanSearch(control()));
}
