//! `ballastd run`: one storage node, from its configuration to its end.

use std::path::Path;
use std::time::Duration;

use ballast_block::ShardId;
use ballast_control::server::ShardDown;
use ballast_node::shards::{ShardWiring, wirings};
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::address::TcpAddress;
use crate::admin::{self, Daemon};
use crate::cli::RunArguments;
use crate::descriptors::Shares;
use crate::error::DaemonError;
use crate::gate::Gate;
use crate::joining::{self, Joining, disks};
use crate::own_ca::OwnCa;
use crate::prometheus::Metrics;
use crate::settings::{Disk, Settings};
use crate::shard::{self, Shard};
use crate::{check, disk, http, keys, log_limit, logging, process, tls};

/// Time limit for a graceful stop. The node's log has all data, so a hard stop loses nothing; the
/// next start just replays more.
const STOP_MAX: Duration = Duration::from_secs(15);

/// The part of that for moving leaders away. With more to move, maintenance comes first.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);

/// How long shard 0 waits for the other shards to stop: a hung disk must not block it.
const FURTHER_STOP_MAX: Duration = Duration::from_secs(7);

/// Pause between attempts to report an ended shard to the cluster.
const REPORT_PAUSE: Duration = Duration::from_secs(1);

/// Runs a node until a signal ends it.
pub fn run(arguments: &RunArguments) -> Result<(), DaemonError> {
    let settings = joining::load(&arguments.config, &arguments.overrides)?;
    logging::start(&settings.file.log);
    let first = settings.first();
    if first.lists_nodes() && !first.pool.exists() && disks::further_owner(&settings).is_none() {
        return Err(DaemonError::PoolMissing(first.pool.clone()));
    }
    // Without its first pool the node ends, and says the same.
    for disk in settings.disks[1..].iter().filter(|_| disks::owner(settings.first()).is_some()) {
        if let Err(error) = disks::check_is_matched(disk) {
            tracing::error!(%error, "a shard has no disk");
        }
    }
    disks::enlarge_files(&settings);
    serve(settings)
}

/// Runs a node until a signal ends it. The caller has already started logging.
pub fn serve(mut settings: Settings) -> Result<(), DaemonError> {
    settings.check_machine(process::machine_memory())?;
    settings.name_nodes();
    if settings.tls.is_some() {
        process::forbid_core_dumps();
    }
    OwnCa::of(&settings).inspect(OwnCa::renew_at_start);
    settings.read_certificate()?;
    // Must run before any other thread starts.
    let (shares, warning) = Shares::of(&settings, process::allow_many_files());
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    for Disk { config, .. } in &mut settings.disks {
        (config.nbd_connections, config.nvme_connections) = (shares.nbd, shares.nvme);
    }
    let scratch = disks::further_owner(&settings).map(|_| process::scratch_file()).transpose();
    let scratch = scratch.map_err(DaemonError::system("create an in-memory file"))?;
    settings.disks[0].config.stand_in = scratch.as_ref().map(|(_, scratch)| scratch.clone());
    process::stay_out_of_reclaim(settings.file.memory.lock);
    let first = settings.first().clone();
    // Check in the background, so that slow DNS can't delay startup.
    std::thread::spawn(move || {
        check::listens_unseen(&first).map(|warning| tracing::warn!("{warning}"))
    });
    tls::follow_renewals(settings.first().security.clone());
    keys::follow(settings.file.keys.clone(), settings.first().keys.clone());
    // Before the first handle of a counter is made.
    let metrics = Metrics::install(&settings);
    block_on(run_node(settings, shares, metrics))
}

/// Runs `main` in a new runtime on this thread.
pub fn block_on<T>(main: impl Future<Output = Result<T, DaemonError>>) -> Result<T, DaemonError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(DaemonError::system("start the runtime"))?.block_on(main)
}

/// SIGTERM and SIGINT.
pub struct EndSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl EndSignals {
    /// Catches them from now on.
    pub fn catch() -> Result<Self, DaemonError> {
        let catch = |kind| signal(kind).map_err(DaemonError::system("catch signals"));
        let (terminate, interrupt) =
            (catch(SignalKind::terminate())?, catch(SignalKind::interrupt())?);
        Ok(Self { terminate, interrupt })
    }

    /// Waits for either signal and returns its name.
    pub async fn next(&mut self) -> &'static str {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}

/// Ignores SIGHUP: a closed terminal or a reload attempt must not take the node's replicas offline.
fn outlive_hangups() -> Result<(), DaemonError> {
    let mut hangups = signal(SignalKind::hangup()).map_err(DaemonError::system("catch signals"))?;
    tokio::spawn(async move {
        while hangups.recv().await.is_some() {
            tracing::warn!("ignoring SIGHUP: the configuration is read only at startup");
        }
    });
    Ok(())
}

async fn run_node(settings: Settings, shares: Shares, metrics: Metrics) -> Result<(), DaemonError> {
    let mut signals = EndSignals::catch()?;
    outlive_hangups()?;
    tokio::spawn(log_limit::renew());
    // Ports first: a node whose port is taken does not even open its pool.
    let grpc = listen("administration (listen.grpc)", settings.file.listen.grpc.as_ref()).await?;
    let http = listen("metrics (listen.metrics)", settings.file.listen.metrics.as_ref()).await?;
    let local = listen_locally(&settings)?;
    let security = settings.first().security.clone();
    let (joining, not_joined) = Joining::start(&settings);

    let settings_text = format!("{settings:#?}");
    let shards = start_shards(&settings, &metrics, &joining)?;
    let (stopping, is_stopping) = watch::channel(false);
    let daemon = Daemon {
        shards: shards.clone().into(),
        joining,
        security: security.clone(),
        stopping: is_stopping,
        settings: settings_text.into(),
        metrics,
        runtime: tokio::runtime::Handle::current(),
    };
    let server = ballast_control::server(daemon.clone(), security.clone());
    daemon.metrics.keep_up();
    daemon.metrics.follow_status(server.clone());
    if let Some(own) = OwnCa::of(&settings) {
        let daemon = daemon.clone();
        tokio::spawn(own.follow(shards[0].clone(), move || daemon.node(), security.clone()));
    }
    if let Some(listener) = http {
        tokio::spawn(http::serve(listener, daemon.clone(), server.clone()));
    }
    if grpc.is_some() || local.is_some() {
        let gate = grpc.map(|listener| Gate::new(listener, shares.admin));
        tokio::spawn(admin::serve(gate, local, server, security));
    }
    for (shard, Disk { config, class, .. }) in shards.iter().zip(settings.disks) {
        tokio::spawn(disk::watch(shard.clone(), config.pool, class));
        tokio::spawn(tell(shard.clone(), daemon.clone()));
    }
    tokio::select! {
        biased;
        ended = shards[0].end() => {
            let silent = || DaemonError::NodeEnded("shard 0 stopped unexpectedly".into());
            return Err(ended.map_or_else(silent, DaemonError::from));
        }
        Ok(error) = not_joined => return Err(error),
        name = signals.next() => tracing::info!(node = %daemon.node(), signal = name, "stopping"),
    }
    stopping.send_replace(true);
    stop(&shards).await?;
    tracing::info!(node = %daemon.node(), "stopped");
    Ok(())
}

/// Starts one thread per pool, concurrently. The other shards wait for shard 0 on their own.
fn start_shards(
    settings: &Settings,
    metrics: &Metrics,
    joining: &Joining,
) -> Result<Vec<Shard>, DaemonError> {
    let cluster = settings.first().cluster;
    let wirings = wirings(cluster, settings.disks.iter().map(|disk| disk.shard));
    let start = |(config, wiring): (_, ShardWiring)| {
        let recorder = metrics.of_shard(wiring.shard());
        let joining = joining.clone();
        let node_id = async move { joining.until_known().await };
        shard::start(config, wiring, recorder, node_id, settings.file.volumes.overcommit_percent)
    };
    settings.configs().cloned().zip(wirings).map(start).collect()
}

/// Logs when a shard starts serving. Logs and reports the failure of any shard other than 0.
async fn tell(shard: Shard, daemon: Daemon) {
    let node = daemon.joining.until_known().await;
    let is_first = shard.id() == ShardId(0);
    let id = shard.id();
    match shard.until_started().await {
        true if is_first => tracing::info!(%node, "node serves"),
        true => tracing::info!(%node, shard = %id, "shard serves"),
        false => {}
    }
    if let Some(reason) = shard.end().await
        && !is_first
    {
        if reason.is_of_usage() {
            // The disk is not at fault, and shard 0 usually ends the node for the same reason.
            tracing::error!(%node, shard = %id, %reason, "a shard has not started");
        } else {
            tracing::error!(
                %node,
                shard = %id,
                %reason,
                "a shard has stopped; the node's other shards continue. Fix the reported cause \
                 and restart the node. If the shard's disk is permanently lost, abandon its pool \
                 with `ballastctl pool replace`. If the disk is new, run `ballastd format \
                 --shard`"
            );
        }
        report_ended(&daemon.shards[0], id).await;
    }
}

/// Reports an ended shard to the cluster through shard 0, retrying until that succeeds.
async fn report_ended(first: &Shard, ended: ShardId) {
    loop {
        match first.ask(move |node| async move { node.admin().report_ended(ended).await }).await {
            Ok(true) | Err(ShardDown::Ended(..) | ShardDown::Stopping(_)) => return,
            Ok(false) | Err(ShardDown::Starting(_)) => tokio::time::sleep(REPORT_PAUSE).await,
        }
    }
}

/// Shard 0 last: the others reach the cluster through it.
async fn stop(shards: &[Shard]) -> Result<(), DaemonError> {
    let (first, further) = shards.split_first().expect("a node has a shard");
    let stopped = async {
        let handed =
            shards.iter().map(|shard| shard.ask(async |node| node.upkeep().hand_over_all().await));
        // What is left is decided by elections.
        let _ = tokio::time::timeout(HAND_OVER_MAX, futures_util::future::join_all(handed)).await;
        further.iter().for_each(Shard::stop);
        let ended = futures_util::future::join_all(further.iter().map(Shard::end));
        if tokio::time::timeout(FURTHER_STOP_MAX, ended).await.is_err() {
            tracing::warn!("a shard did not stop in time: its disk may be hung");
        }
        first.stop();
        first.end().await
    };
    match tokio::time::timeout(STOP_MAX, stopped).await {
        Ok(None) => Ok(()),
        Ok(Some(error)) => Err(error.into()),
        Err(_) => {
            let seconds = STOP_MAX.as_secs();
            Err(DaemonError::NodeEnded(format!(
                "the node did not stop within {seconds} s and was terminated; no data is lost"
            )))
        }
    }
}

/// A node with a certificate has the socket unasked, and serves its volumes also if it can't.
fn listen_locally(settings: &Settings) -> Result<Option<UnixListener>, DaemonError> {
    let listen = |path: &Path| {
        let (purpose, address) = ("root (listen.local)", path.display().to_string());
        admin::listen_locally(path).map_err(|problem| DaemonError::Listen {
            purpose,
            address,
            problem,
        })
    };
    match &settings.file.listen.local {
        Some(path) => (path != Path::new("")).then(|| listen(path)).transpose(),
        None if settings.tls.is_some() => {
            let listener = listen(Path::new(ballast_api::LOCAL_SOCKET));
            Ok(listener
                .inspect_err(|error| {
                    tracing::warn!(
                        %error,
                        "cannot open the local administration socket, so root also needs a \
                         certificate"
                    )
                })
                .ok())
        }
        None => Ok(None),
    }
}

async fn listen(
    purpose: &'static str,
    address: Option<&TcpAddress>,
) -> Result<Option<TcpListener>, DaemonError> {
    let Some(TcpAddress(address)) = address else { return Ok(None) };
    match TcpListener::bind(address.to_string()).await {
        Ok(listener) => Ok(Some(listener)),
        Err(problem) => Err(DaemonError::Listen { purpose, address: address.to_string(), problem }),
    }
}
