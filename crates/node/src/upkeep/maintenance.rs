//! Ends maintenance without being asked: when its node is back in sync, or its time is over.

use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::Command;
use ballast_cluster::stops::StopCommand;

use super::Upkeep;

const ROUND: Duration = Duration::from_secs(1);

impl Upkeep {
    pub(crate) async fn run_maintenance(self: Rc<Self>) {
        loop {
            self.env.sleep(ROUND).await;
            let due = match self.own_return() {
                Some(returned) if self.check_caught_up().await.is_ok() => Some(returned),
                _ => self.expiry().filter(|_| self.leads_cluster()),
            };
            if let Some(command) = due {
                // The next round tries again.
                let _ = self.cluster.propose(&Command::Stop(command)).await;
            }
        }
    }

    /// What to report once this shard has caught up, if it has restarted in maintenance.
    fn own_return(&self) -> Option<StopCommand> {
        let (state, own) = (self.cluster.state(), self.links.identity());
        let granted = state.node(own.node)?.maintenance.as_ref()?.awaited.get(&self.shard)?;
        let returned = StopCommand::Returned { pool: own.pool, incarnation: own.incarnation };
        (*granted != own.incarnation).then_some(returned)
    }

    /// Apply reads no clock, so the cluster group's leader does.
    fn expiry(&self) -> Option<StopCommand> {
        self.cluster.state().nodes().find_map(|it| {
            let (node, until_ms) = (it.id, it.maintenance.as_ref()?.until_ms);
            (until_ms <= self.env.wall_ms()).then_some(StopCommand::End { node, until_ms })
        })
    }
}
