//! How a node configured with `join` gets its id: from its first pool, or else by waiting for the
//! cluster to assign one. A new cluster is created only at an administrator's request.

mod claim;
pub mod disks;

use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

use ballast_block::{NodeId, ShardId};
use ballast_node::config::NodeConfig;
use ballast_node::offline::join::{self, Grant, JoinError};
use ballast_node::offline::trial::{Trial, try_start};
use tokio::sync::{oneshot, watch};

use self::claim::Claim;
use crate::cli::Overrides;
use crate::config::ConfigError;
use crate::error::DaemonError;
use crate::numbering;
use crate::own_ca::OwnCa;
use crate::settings::Settings;
use crate::shard::run_here;

/// Pause between two attempts to join.
const PAUSE: Duration = Duration::from_secs(1);

/// Why a node has no id before it has looked at its disks.
const STARTING: &str = "the node is starting";

const AWAITS_COMMAND: &str = "the configuration does not allow automatic formatting: run \
     `ballastd format`, or set `format = true` in [[disks]]. Run `ballastctl cluster create` \
     only if the cluster is new";

/// A request to create a cluster, with the way to its answer.
type Request = oneshot::Sender<Result<(), String>>;

/// The listeners' view of a node that may be waiting for its id.
#[derive(Clone)]
pub struct Joining {
    id: watch::Receiver<Result<NodeId, String>>,
    requests: mpsc::SyncSender<Request>,
}

impl Joining {
    /// Begins to find the node's id. The receiver gets an error that waiting would not end.
    pub fn start(settings: &Settings) -> (Self, oneshot::Receiver<DaemonError>) {
        let first = settings.first();
        let listed = first.lists_nodes().then_some(first.node);
        let (tell, id) = watch::channel(listed.ok_or_else(|| STARTING.to_owned()));
        let ((requests, asked), (fail, failed)) = (mpsc::sync_channel(1), oneshot::channel());
        if listed.is_none() {
            let settings = settings.clone();
            std::thread::spawn(move || match wait(&settings, &asked, &tell) {
                Ok(id) => drop(tell.send_replace(Ok(id))),
                Err(error) => drop(fail.send(error)),
            });
        }
        (Self { id, requests }, failed)
    }

    /// The node's id, or why it has none yet.
    pub fn id(&self) -> Result<NodeId, String> {
        self.id.borrow().clone()
    }

    /// Whether the node has found that it has no pool.
    pub fn waits(&self) -> bool {
        self.id().is_err_and(|why| why != STARTING)
    }

    /// Waits for the node's id; for ever, if it gets none.
    pub async fn until_known(&self) -> NodeId {
        let known =
            self.id.clone().wait_for(Result::is_ok).await.ok().and_then(|id| id.clone().ok());
        match known {
            Some(id) => id,
            None => std::future::pending().await,
        }
    }

    /// Makes a new cluster of this node. Returns false if it belongs to one already.
    pub async fn create_cluster(&self) -> Result<bool, String> {
        let (request, answer) = oneshot::channel();
        if let Err(mpsc::TrySendError::Full(_)) = self.requests.try_send(request) {
            return Err(
                "another request to create the cluster is in progress. Try again".to_owned()
            );
        }
        match answer.await {
            Ok(created) => created.map(|()| true),
            Err(_) => self.id().map(|_| false),
        }
    }
}

/// A node's settings, with the disks that its patterns lead to on this machine, and their shards.
pub fn load(path: &Path, overrides: &Overrides) -> Result<Settings, ConfigError> {
    let mut settings = Settings::load(path, overrides)?;
    find_disks(&mut settings)?;
    Ok(settings)
}

pub fn find_disks(settings: &mut Settings) -> Result<(), ConfigError> {
    disks::choose_disks(&mut settings.disks);
    numbering::number_disks(settings)
}

/// Takes the id of a node with `join` from any of its pools. Returns whether it has an id.
pub fn identify(settings: &mut Settings) -> bool {
    settings.first().lists_nodes()
        || disks::any_owner(settings).map(|id| settings.set_id(id)).is_some()
}

/// Asks the cluster once for the ids of a first pool.
pub fn ask(settings: &Settings) -> Result<Grant, DaemonError> {
    let owner = disks::any_owner(settings);
    Ok(run_here(async |env| join::join(&env, settings.first(), owner).await)??)
}

fn wait(
    settings: &Settings,
    asked: &mpsc::Receiver<Request>,
    tell: &watch::Sender<Result<NodeId, String>>,
) -> Result<NodeId, DaemonError> {
    if let Some(id) = disks::owner(settings.first()) {
        return Ok(id);
    }
    // With further pools the node has its id, and serves them on a stand-in for the first.
    let known = disks::further_owner(settings);
    // Before the cluster is asked, or it would list a node that never comes.
    let missing = disks::missing(settings);
    if let Err(error) = missing.iter().try_for_each(|disk| disks::check_is_empty(settings, disk)) {
        let Some(id) = known else { return Err(error) };
        tracing::warn!(%error, "cannot create a new first pool");
        return Ok(id);
    }
    let by_itself = missing.iter().all(|disk| disk.new.by_itself);
    let mut has_met_cluster = false;
    let id = loop {
        let (why, may_stand_in) = match by_itself.then(|| ask(settings)) {
            Some(Ok(grant)) => {
                break disks::format_missing(settings, &grant).map(|()| grant.node)?;
            }
            Some(Err(error)) => {
                let is_refused = matches!(error, DaemonError::Join(JoinError::Refused(_)));
                has_met_cluster |= is_refused;
                (error.to_string(), is_refused)
            }
            None => (AWAITS_COMMAND.to_owned(), true),
        };
        let why = format!("this node has no pool and is waiting to join: {why}");
        if let Some(id) = known.filter(|_| may_stand_in) {
            drop(tell.send_replace(Ok(id)));
        } else if tell.borrow().is_err() && tell.send_replace(Err(why.clone())) != Err(why.clone())
        {
            tracing::warn!("{why}");
        }
        // Whoever has stopped waiting may have asked another node since.
        if let Some(request) = asked.recv_timeout(PAUSE).ok().filter(|request| !request.is_closed())
        {
            let created = match has_met_cluster {
                true => Err(DaemonError::ClusterMet),
                false => create(settings, &request),
            };
            has_met_cluster |= matches!(created, Err(DaemonError::Join(JoinError::Exists(_))));
            let _ = request.send(created.map_err(|error| error.to_string()));
        }
        // `ballastd format` may still be at it.
        let is_finished = |&id: &NodeId| opens(settings.first(), id, ShardId(0));
        if let Some(id) = disks::owner(settings.first()).filter(is_finished) {
            break id;
        }
    };
    match tell.borrow().is_ok() {
        true => Err(DaemonError::NodeEnded("the node has a first pool again: start it".into())),
        false => Ok(id),
    }
}

/// Whether a pool would open. Writes nothing.
fn opens(config: &NodeConfig, id: NodeId, shard: ShardId) -> bool {
    let config = &if config.lists_nodes() { config.clone() } else { config.with_id(id) };
    let tried = run_here(async |env| try_start(&env, config, shard).await);
    matches!(tried, Ok(Ok(Trial::Opens { .. })))
}

fn create(settings: &Settings, request: &Request) -> Result<(), DaemonError> {
    if let Some(further) = settings.configs().find(|config| disks::owner(config).is_some()) {
        let remedy = "this node can only join its existing cluster. If that cluster never had a \
             volume, empty the disk";
        return Err(DaemonError::OwnPool { path: further.pool.clone(), remedy: remedy.to_owned() });
    }
    if OwnCa::of(settings).is_some_and(|own| own.has_peers()) {
        return Err(DaemonError::HasPeers);
    }
    let (_claim, grant) = run_here(async |env| {
        let claim = Claim::take(settings.first(), env.random_u64())?;
        Ok::<_, DaemonError>((claim, join::create(&env, settings.first()).await?))
    })??;
    // The search may have taken long, and ended only because a hanging node was killed since.
    if request.is_closed() {
        return Err(DaemonError::CreationGivenUp);
    }
    disks::format_missing(settings, &grant)
}
