//! `ballastctl key` and `volume rekey`. No key leaves this machine: requests carry fingerprints.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ballast_api::{Client, v1};
use ballast_block::key::DEFAULT_KEY;
use ballast_secure::at_rest::{KeyFileError, KeyText, write_new_key};
use clap::{Args, Subcommand};
use serde::Serialize;
use thiserror::Error;

use crate::cli::Cli;
use crate::plain_data::{self, PlainData};
use crate::record::Volume;
use crate::render::Answer;
use crate::rewrites;
use crate::run::{Failure, show};
use ballast_tools::table::{printable, table};

/// How long followers may take to apply a rewrap that their leaders have reported.
const FOLLOWERS_MAX: Duration = Duration::from_secs(3);
const POLL: Duration = Duration::from_millis(100);

const REWRAP_HELP: &str = "\
No block is written, and hosts go on. Once it has ended with 0, no replica needs an older version.

Example:
  ballastctl key new default --dir keys     (then give every node the new file)
  ballastctl key rewrap default";

const REKEY_HELP: &str = "\
Hosts go on meanwhile, and their writes use the new data key. Snapshots keep their old one, or stay
plain, so their blocks then take space twice. A clone is flattened too. Each run makes a new key.
After a plain volume's first rekey, its pools erase the plain blocks, which rewrites each pool once.

Example:
  ballastctl volume rekey db --wait";

/// `ballastctl key ...`
#[derive(Debug, Subcommand)]
pub enum KeyCommand {
    /// Write the next version of a key into a folder; needs no cluster
    New {
        /// 1 to 63 of a-z, 0-9 and '-'
        #[arg(default_value = DEFAULT_KEY)]
        name: String,
        /// The folder, with the key's older versions if there are any
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Which nodes have each key, and which volumes need it
    #[command(visible_aliases = ["list", "ls"])]
    Status,
    /// Show that you have a copy of the key in use
    Confirm {
        /// The copy, or - for standard input
        file: PathBuf,
    },
    /// Wrap the data keys of all its volumes with a key's newest version
    #[command(after_help = REWRAP_HELP)]
    Rewrap {
        /// The key, without a version
        name: String,
    },
}

/// `ballastctl volume rekey ...`
#[derive(Debug, Args)]
#[command(after_help = REKEY_HELP)]
pub struct Rekey {
    /// Name or id
    pub volume: String,
    /// Its wrapping key from now on [default: as it is, or `default` for a plain volume]
    #[arg(long, value_name = "NAME")]
    key: Option<String>,
    /// Wait until all blocks are written and the pools that answer have erased the plain ones,
    /// unless snapshots keep those. Here --timeout limits only the time without progress
    #[arg(long)]
    wait: bool,
}

/// Why a command about keys has failed.
#[derive(Debug, Error)]
pub enum KeyFailure {
    /// See the message.
    #[error(transparent)]
    File(#[from] KeyFileError),
    /// See the message.
    #[error(
        "keep the older versions of {0}: replicas may still need them. See `ballastctl key status`, \
         and run this again once their nodes answer and have both versions"
    )]
    StillNeeded(String),
}

/// How a volume is encrypted.
#[derive(Debug, Serialize)]
pub struct Encryption {
    key: String,
    key_version: Option<u32>,
    rekeying: Option<bool>,
    /// Present while blocks from before its first rekey are stored.
    pub plain_data: Option<PlainData>,
}

impl From<v1::Encryption> for Encryption {
    fn from(v1::Encryption { key, key_version, rekeying, plain_data }: v1::Encryption) -> Self {
        let key_version = Some(key_version).filter(|&version| version != 0);
        Self { key, key_version, rekeying, plain_data: plain_data.map(PlainData::from) }
    }
}

impl Encryption {
    /// Its line in `volume show`.
    pub fn text(&self) -> String {
        let version = self.key_version.map_or_default(|version| format!(".{version}"));
        let state =
            if self.rekeying == Some(true) { "; older blocks are being rewritten" } else { "" };
        format!("with key {}{version}{state}", self.key)
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Done {
    New { key: String, fingerprint: String, file: PathBuf },
    Confirmed { confirmed: String },
    Rewrapped { rewrapped: String },
    Rekeyed { volume: Box<Volume> },
}

impl Answer for Done {
    fn text(&self) -> String {
        match self {
            Self::New { key, file, .. } => format!(
                "key {key} is in {}. Give that file to every node, and keep a copy elsewhere: \
                 without it, {}\n",
                file.display(),
                match key.to_string().rsplit_once('.') {
                    Some((ballast_secure::NVME_KEY, _)) => "hosts need new secrets",
                    _ => "its volumes are lost",
                }
            ),
            Self::Confirmed { confirmed } => {
                format!("that is a copy of {confirmed}: keep it safe\n")
            }
            Self::Rewrapped { rewrapped } => {
                format!(
                    "keep {rewrapped}: it is the newest version that the nodes have read, and is \
                     in use. No replica needs an older one\n"
                )
            }
            Self::Rekeyed { volume } => {
                let (name, encryption) = (&volume.name, volume.encryption.as_ref());
                if encryption.and_then(|encryption| encryption.rekeying) != Some(false)
                    || volume.flattening
                {
                    return format!(
                        "volume {name} gets a new data key: see `ballastctl volume show {name}`\n"
                    );
                }
                let remains = match encryption.and_then(|encryption| encryption.plain_data.as_ref())
                {
                    Some(plain) => format!("Plain data remains {}.\n", plain.text()),
                    None if volume.snapshots > 0 => "Its snapshots keep their old key.\n".into(),
                    None => String::new(),
                };
                format!("volume {name} is encrypted with a new data key\n{remains}")
            }
        }
    }
}

#[derive(Serialize)]
struct Keys {
    keys: Vec<Key>,
    unheard_replicas: u32,
    unheard_nodes: Vec<String>,
    problems: Vec<String>,
}

#[derive(Serialize)]
struct Key {
    name: String,
    version: u32,
    fingerprint: String,
    in_use: bool,
    saved: bool,
    missing_on: Vec<String>,
    volumes: u32,
    some_volumes: Vec<String>,
}

impl From<v1::ListKeysResponse> for Keys {
    fn from(it: v1::ListKeysResponse) -> Self {
        let key = |key: v1::Key| Key {
            fingerprint: format!("{:016x}", key.fingerprint),
            name: key.name,
            version: key.version,
            in_use: key.in_use,
            saved: key.saved,
            missing_on: key.missing_on,
            volumes: key.volumes,
            some_volumes: key.some_volumes,
        };
        let v1::ListKeysResponse { keys, unheard_replicas, unheard_nodes, problems } = it;
        Self {
            keys: keys.into_iter().map(key).collect(),
            unheard_replicas,
            unheard_nodes,
            problems,
        }
    }
}

impl Keys {
    fn row(&self, key: &Key) -> [String; 5] {
        let is_newer =
            |other: &Key| other.in_use && other.name == key.name && other.version > key.version;
        let state = match key {
            Key { in_use: true, saved: true, .. } => "in use",
            Key { in_use: true, .. } => "in use, no copy confirmed",
            Key { volumes: 1.., .. } => "still needed",
            _ if key.name == ballast_secure::NVME_KEY => "for NVMe hosts' secrets",
            _ if self.unheard_replicas > 0 => "perhaps needed",
            _ if self.keys.iter().any(is_newer) => "no longer needed",
            _ => "not in use",
        };
        let more = if key.volumes as usize > key.some_volumes.len() { ", ..." } else { "" };
        let volumes = match key.volumes {
            0 => "0".to_owned(),
            count => format!("{count} ({}{more})", key.some_volumes.join(", ")),
        };
        let missing =
            if key.missing_on.is_empty() { "-".into() } else { key.missing_on.join(", ") };
        let id = format!("{}.{}", key.name, key.version);
        [id, key.fingerprint.clone(), state.to_owned(), missing, volumes]
    }
}

impl Answer for Keys {
    fn text(&self) -> String {
        let rows = Vec::from_iter(self.keys.iter().map(|key| self.row(key)));
        let unheard = (self.unheard_replicas > 0).then(|| {
            let (count, nodes) = (self.unheard_replicas, self.unheard_nodes.join(", "));
            format!(
                "Replicas on {nodes} ({count}) have not said which key they need: destroy none."
            )
        });
        let lines = unheard.iter().chain(&self.problems).map(|line| printable(line) + "\n");
        table(["KEY", "FINGERPRINT", "STATE", "MISSING ON", "VOLUMES"], &rows)
            + &String::from_iter(lines)
    }
}

pub async fn run(cli: &Cli, client: &Client, command: &KeyCommand) -> Result<String, Failure> {
    let done = match command {
        KeyCommand::New { name, dir } => {
            let (key, file) = write_new_key(dir, name).map_err(KeyFailure::from)?;
            Done::New {
                fingerprint: format!("{:016x}", key.fingerprint),
                key: key.to_string(),
                file,
            }
        }
        KeyCommand::Status => {
            return Ok(show(
                cli,
                &Keys::from(client.list_keys(v1::ListKeysRequest::default()).await?),
            ));
        }
        KeyCommand::Confirm { file } => {
            let text = if file == "-" { KeyText::read_input() } else { KeyText::read(file) };
            let file_fingerprint = text.map_err(KeyFailure::from)?.fingerprint();
            let request = v1::ConfirmKeyRequest { file_fingerprint };
            Done::Confirmed { confirmed: client.confirm_key(request).await?.key }
        }
        KeyCommand::Rewrap { name } => rewrap(cli, client, name).await?,
    };
    Ok(show(cli, &done))
}

/// Each call has the whole time-out, because the time grows with the volumes.
async fn rewrap(cli: &Cli, client: &Client, name: &str) -> Result<Done, Failure> {
    let client = || client.clone().with_deadline(Instant::now() + cli.timeout);
    let mut answer = v1::RewrapKeyResponse { version: 0, next: Some(0) };
    while let Some(from) = answer.next {
        answer = client().rewrap_key(v1::RewrapKeyRequest { name: name.to_owned(), from }).await?;
    }
    let end = Instant::now() + FOLLOWERS_MAX;
    loop {
        let known = client().list_keys(v1::ListKeysRequest::default()).await?;
        let mut versions = known.keys.iter().filter(|key| key.name == name);
        if let Some(newer) = versions.clone().find(|key| key.version > answer.version) {
            let (version, nodes) = (newer.version, printable(&newer.missing_on.join(", ")));
            let why = format!("{name}.{version} is not in use, because it is missing on {nodes}");
            return Err(
                tonic::Status::failed_precondition(why + ": give every node that file").into()
            );
        }
        let is_needed = versions.any(|key| key.volumes > 0 && !key.in_use);
        if !is_needed && known.unheard_replicas == 0 {
            return Ok(Done::Rewrapped { rewrapped: format!("{name}.{}", answer.version) });
        }
        if Instant::now() > end {
            return Err(KeyFailure::StillNeeded(name.to_owned()).into());
        }
        tokio::time::sleep(POLL).await;
    }
}

pub async fn rekey(cli: &Cli, client: &Client, it: &Rekey) -> Result<String, Failure> {
    let (volume, key) = (it.volume.clone(), it.key.clone().unwrap_or_default());
    let id = client.rekey_volume(v1::RekeyVolumeRequest { volume, key }).await?.volume_id;
    let mut volume = rewrites::get(cli, client, &id, true).await?;
    if it.wait {
        let is_over = |volume: &v1::Volume| {
            let rekeying = volume.encryption.as_ref().and_then(|encryption| encryption.rekeying);
            rekeying == Some(false) && !volume.flattening
                || volume.phase() == v1::VolumePhase::Deleting
        };
        volume = rewrites::watch(cli, client, &id, is_over).await?;
        volume = plain_data::wait(cli, client, volume).await?;
    }
    Ok(show(cli, &Done::Rekeyed { volume: Box::new(volume.into()) }))
}
