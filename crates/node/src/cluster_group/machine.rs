//! The cluster's state as the state machine of a Raft group.

use ballast_block::{ClusterId, Sequence};
use ballast_cluster::{ClusterCommand, ClusterState, Command};
use ballast_raft_store::entry::{Body, Command as LogCommand};
use ballast_raft_store::types::ApplyReply;
use ballast_volume::raft::machine::{Decision, DecodeStateError, Machine};
use bytes::Bytes;

pub struct ClusterMachine {
    founding: ClusterId,
    state: ClusterState,
}

impl ClusterMachine {
    pub fn new(cluster: ClusterId) -> Self {
        Self { founding: cluster, state: ClusterState::new(cluster) }
    }

    /// As of the last command.
    pub(crate) fn state(&self) -> &ClusterState {
        &self.state
    }
}

impl Machine for ClusterMachine {
    fn decide(&mut self, command: &LogCommand) -> Decision {
        let Body::Control(bytes) = &command.body else {
            return Decision::Halt("the cluster group holds no blocks: the log is damaged".into());
        };
        match Command::decode(bytes) {
            Ok(command) => {
                let reply = self.state.apply(command);
                Decision::Nothing(ApplyReply::Control(reply.encode().into()))
            }
            Err(error) => Decision::Halt(error.to_string()),
        }
    }

    fn encode(&self) -> Bytes {
        self.state.encode().into()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), DecodeStateError> {
        self.state = if state.is_empty() {
            ClusterState::new(self.founding)
        } else {
            ClusterState::decode(state).map_err(|error| DecodeStateError(error.to_string()))?
        };
        Ok(())
    }

    fn sequence(&self) -> Sequence {
        Sequence(0)
    }

    /// The lost write may have given out ids and epochs, so the state skips some, as in a recovery.
    fn after_accepted_loss(&mut self) {
        let generation = self.state.generation() + 1;
        self.state.apply(ClusterCommand::Recover { generation, lost: Default::default() }.into());
    }
}
