//! The entries of the cluster group's log, and the one way to change the state.
//!
//! Each feature declares and applies its own commands. This file only lists the features.

use std::fmt;

use prost::Message;

use crate::commands::backups::BackupCommand;
use crate::commands::backups::restores::RestoreVolume;
use crate::commands::cluster::{ClusterCommand, LevelError};
use crate::commands::keys::KeyCommand;
use crate::commands::leases::LeaseCommand;
use crate::commands::nodes::{RegisterNode, RosterCommand};
use crate::commands::notices::Notice;
use crate::commands::pools::PoolCommand;
use crate::commands::replicas::{ChangeReplicas, ReplicaCommand, Step};
use crate::commands::security::RuleChange;
use crate::commands::snapshot_groups::SnapshotGroupCommand;
use crate::commands::snapshots::SnapshotCommand;
use crate::commands::stops::StopCommand;
use crate::commands::tokens::UseToken;
use crate::commands::trash::TrashCommand;
use crate::commands::volumes::VolumeCommand;
use crate::commands::{Apply, Effect, Reply};
use crate::error::Error;
use crate::model::{ClusterState, READER_VERSION, ReaderVersion, Volume, are_leases_sound};
use crate::stored::{StateProblem, Stored};

/// Declares [`Command`] with one variant for each type that implements [`Apply`].
macro_rules! commands {
    ($($variant:ident($type:ty),)*) => {
        /// One entry of the cluster group's log. Each may be applied twice: the second time changes
        /// nothing.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub enum Command {
            $($variant($type),)*
        }

        const _: () = assert!(
            are_distinct(&[&[ReaderVersion::TAG], $(<$type>::TAGS),*]),
            "two commands have the same tag"
        );

        impl Command {
            /// For logs and metrics.
            pub fn name(&self) -> &'static str {
                match self { $(Self::$variant(command) => command.name(),)* }
            }

            /// The oldest reader version that applies the command correctly; an older node halts at
            /// the command. [`ClusterState::check_level`] keeps it from being proposed too early.
            pub fn min_reader(&self) -> u32 {
                match self { $(Self::$variant(command) => command.level().reader_version(),)* }
            }

            pub fn encode(&self) -> Vec<u8> {
                let version = self.min_reader();
                match self {
                    $(Self::$variant(command) => ReaderVersion::encode_with(version, &command.store()),)*
                }
            }

            pub fn decode(bytes: &[u8]) -> Result<Self, CommandError> {
                let needs = ReaderVersion::decode(bytes)?.min_reader;
                if needs > READER_VERSION {
                    return Err(CommandError::TooNew { needs });
                }
                // A feature's record skips the tags of the other features, and is then empty.
                $(match <$type>::load(Message::decode(bytes)?) {
                    Err(StateProblem::UnknownNumber) => {}
                    loaded => return Ok(Self::$variant(loaded?)),
                })*
                Err(StateProblem::UnknownNumber.into())
            }

            fn apply(self, state: &mut ClusterState) -> Result<Effect, Error> {
                match self { $(Self::$variant(command) => command.apply(state),)* }
            }
        }

        $(impl From<$type> for Command {
            fn from(command: $type) -> Self {
                Self::$variant(command)
            }
        })*
    };
}

commands! {
    Volume(VolumeCommand),
    Replica(ReplicaCommand),
    Lease(LeaseCommand),
    Snapshot(SnapshotCommand),
    SnapshotGroup(SnapshotGroupCommand),
    Pool(PoolCommand),
    RegisterNode(RegisterNode),
    Roster(RosterCommand),
    Stop(StopCommand),
    Cluster(ClusterCommand),
    Notice(Notice),
    Security(RuleChange),
    UseToken(UseToken),
    Key(KeyCommand),
    Trash(TrashCommand),
    Backup(Box<BackupCommand>),
    RestoreVolume(Box<RestoreVolume>),
}

/// Whether no tag occurs twice in the lists.
const fn are_distinct(mut lists: &[&[u32]]) -> bool {
    let mut is_taken = [false; 2048];
    while let [list, other_lists @ ..] = lists {
        let mut tags = *list;
        while let [tag, other_tags @ ..] = tags {
            if is_taken[*tag as usize] {
                return false;
            }
            is_taken[*tag as usize] = true;
            tags = other_tags;
        }
        lists = other_lists;
    }
    true
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl From<BackupCommand> for Command {
    fn from(command: BackupCommand) -> Self {
        Self::Backup(Box::new(command))
    }
}

/// Bytes of the log that are not a command this build can apply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// A newer build wrote it. The replica must halt, not skip it.
    #[error(
        "cluster command needs reader version {needs}, this build has {READER_VERSION}: \
         upgrade this node"
    )]
    TooNew { needs: u32 },
    #[error("cluster command is malformed ({0}): the log entry is damaged")]
    Malformed(#[from] StateProblem),
    #[error("cluster command is not valid protobuf ({0}): the log entry is damaged")]
    NotProtobuf(#[from] prost::DecodeError),
}

impl ClusterState {
    /// Applies a committed command, and raises the revision if anything changed. Applying a command
    /// twice in a row has the effect of applying it once. The second reply may be a refusal, if the
    /// command names a lease revision that the first application raised. A repeated join or
    /// stand-in uses up another member id.
    pub fn apply(&mut self, command: Command) -> Reply {
        let before = self.counters();
        match command.apply(self) {
            Ok(Effect { reply, changed }) => {
                self.revision += u64::from(changed);
                self.assert_sound(before, &reply);
                reply
            }
            Err(error) => {
                assert_eq!(self.counters(), before, "a refusal uses up no number: {error}");
                Reply::Refused(error)
            }
        }
    }

    /// The counters that must never decrease, because numbers issued from them may still be in use.
    fn counters(&self) -> [u64; 5] {
        [self.generation, self.revision, self.level.0.into(), self.next_group, self.next_replica]
    }

    /// Asserts, after every command, the invariants whose cost does not grow with the cluster.
    /// Decoding checks the rest.
    fn assert_sound(&self, before: [u64; 5], reply: &Reply) {
        let after = self.counters();
        assert!(before.iter().zip(&after).all(|(old, new)| old <= new), "{before:?} to {after:?}");
        assert_eq!(self.volume_groups.len(), self.volumes.len(), "each volume has one group");
        assert!(self.names.len() <= self.volumes.len(), "a name has outlived its volume");
        if let Reply::Volume(volume) = reply {
            assert!(are_leases_sound(volume), "leases contradict each other: {volume:?}");
        }
    }

    /// Refuses a command that some node may not understand yet.
    pub fn check_level(&self, command: &Command) -> Result<(), Error> {
        let raises = matches!(command, Command::Cluster(ClusterCommand::RaiseLevel { .. }));
        if raises || command.min_reader() <= self.level.reader_version() {
            return Ok(());
        }
        Err(LevelError::LevelTooLow { command: command.name(), level: self.level }.into())
    }
}

impl Volume {
    /// The command for the next step, by this copy of the volume.
    pub fn change_command(&self, step: Step) -> Command {
        let seen_revision = self.part.changes.revision;
        Command::Replica(ReplicaCommand::Change(ChangeReplicas {
            volume: self.id,
            seen_revision,
            step,
        }))
    }
}
