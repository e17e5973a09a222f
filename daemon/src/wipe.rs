//! `ballastd wipe`: erases what marks a disk as a pool. The user must name the pool by its id,
//! and agree to the loss of its volumes.

use std::io;
use std::path::Path;
use std::process::Command;

use ballast_env::linux::LinuxShard;
use ballast_node::offline::contents::{self, OpenPoolError, OpenStoreError};
use ballast_node::wipe::{self, Holds};

use crate::cli::WipeArguments;
use crate::error::DaemonError;
use crate::logging::say;

/// The stand-in for a pool id that can't be read.
const DAMAGED: &str = "damaged";

const IN_USE: &str = "is in use: stop ballastd, or whoever has it open, first";

/// The exit code of `blkid -p` when it finds no signature.
const BLKID_NOTHING: i32 = 2;
/// The exit code of `blkid -p` when it finds more than one signature, and prints none.
const BLKID_AMBIVALENT: i32 = 8;

/// Wipes the pool if it is the one of that id.
///
/// # Errors
/// [`DaemonError`]; then nothing was written.
pub fn run(arguments: &WipeArguments) -> Result<(), DaemonError> {
    let path = &arguments.pool;
    let holds = look(path)?;
    let problem = |problem: String| DaemonError::Wipe { path: path.clone(), problem };
    let id = id_of(&holds).ok_or_else(|| problem(what_else(&holds).to_owned()))?;
    let loss = match LinuxShard::run(async |env| contents::volumes(&env, path).await) {
        Ok(Ok(volumes)) if volumes.is_empty() => None,
        Ok(Ok(volumes)) => {
            Some(format!("It has replicas of these volumes: {}", volumes.join(", ")))
        }
        Ok(Err(OpenPoolError::Store(OpenStoreError::Io(error))))
            if error.kind() == io::ErrorKind::WouldBlock =>
        {
            return Err(problem(IN_USE.to_owned()));
        }
        Ok(Err(error)) => Some(format!("It may have volumes, which can't be listed ({error})")),
        Err(error) => return Err(DaemonError::system("start a shard")(error)),
    };
    let is_named = arguments.id.as_deref().map(str::to_lowercase).as_deref() == Some(&id);
    let what = describe(&holds);
    if let Some(loss) = loss.filter(|_| !is_named || !arguments.destroy_volumes) {
        return Err(problem(format!(
            "holds {what}. {loss}. They may be the only copies, unless the cluster has abandoned \
             this very pool. To destroy them, give --id {id} --destroy-volumes"
        )));
    }
    if !is_named {
        return Err(problem(format!("holds {what}, without volumes. To wipe it, add --id {id}")));
    }
    let wiped = LinuxShard::run(async |env| wipe::wipe(&env, path, holds).await);
    match wiped.map_err(DaemonError::system("start a shard"))? {
        Ok(Ok(())) => {
            say(&format!("wiped: {}", describe(&holds)));
            Ok(())
        }
        Ok(Err(now)) => Err(problem(format!("holds {} by now: nothing was done", describe(&now)))),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(problem(IN_USE.to_owned())),
        Err(error) => Err(DaemonError::system("wipe the pool")(error)),
    }
}

/// What a disk or file holds.
///
/// # Errors
/// [`DaemonError::System`].
pub fn look(path: &Path) -> Result<Holds, DaemonError> {
    let seen = LinuxShard::run(async |env| wipe::look(&env, path).await);
    seen.map_err(DaemonError::system("start a shard"))?
        .map_err(DaemonError::system("read the pool"))
}

fn id_of(holds: &Holds) -> Option<String> {
    match holds {
        Holds::Pool { pool, .. } => Some(pool.to_string()),
        Holds::Remains => Some(DAMAGED.to_owned()),
        Holds::Nothing | Holds::Foreign => None,
    }
}

fn what_else(holds: &Holds) -> &'static str {
    match holds {
        Holds::Nothing => "is blank: there is nothing to wipe",
        _ => "holds no pool of Ballast: nothing was done",
    }
}

/// A human-readable description of a disk's contents.
pub fn describe(holds: &Holds) -> String {
    match holds {
        Holds::Nothing => "nothing".to_owned(),
        Holds::Foreign => "something that is no pool".to_owned(),
        Holds::Remains => {
            "what is left of a pool, or of two, or a pool of a newer program: its id can't be read"
                .to_owned()
        }
        Holds::Pool { pool, cluster, node, .. } => {
            format!("pool {pool} of the node with id {}, cluster {cluster}", node.0)
        }
    }
}

/// What `blkid` finds on a disk, other than a pool's own protective MBR; `None` if it is missing or
/// finds nothing.
pub fn foreign(path: &Path) -> Option<String> {
    let is_pool = matches!(look(path), Ok(Holds::Pool { .. } | Holds::Remains));
    probe(path).ok().flatten().filter(|found| !is_pool || found != "PTTYPE=PMBR")
}

/// What `blkid` finds on a disk.
///
/// # Errors
/// When `blkid` can't be run, or fails.
pub fn probe(path: &Path) -> io::Result<Option<String>> {
    let probe = |program| {
        let tags = ["-p", "-s", "TYPE", "-s", "LABEL", "-s", "PTTYPE", "-o", "export", "--"];
        Command::new(program).args(tags).arg(path).output()
    };
    let said = probe("blkid").or_else(|_| probe("/sbin/blkid"))?;
    match said.status.code() {
        Some(0 | BLKID_NOTHING) => {}
        Some(BLKID_AMBIVALENT) => {
            return Ok(Some("several signatures, which `wipefs` lists".to_owned()));
        }
        _ => return Err(io::Error::other(said.status.to_string())),
    }
    let said = String::from_utf8_lossy(&said.stdout);
    let tags: Vec<&str> = said.lines().filter(|line| !line.starts_with("DEVNAME=")).collect();
    Ok((!tags.is_empty()).then(|| tags.join(", ")))
}
