//! Takes one job after the other, and tells the cluster how each goes on and ends.

use std::pin::pin;
use std::time::Duration;

use ballast_cluster::backups::protocol::{Assignment, Call, Offer};
use ballast_cluster::backups::{Finish, Found, Job, Outcome, Work};
use futures_util::future::{Either, select};

use crate::attempt::Attempt;
use crate::error::Stop;
use crate::limits::PAUSE;
use crate::worker::Worker;
use crate::{backup, edit, restore, standby};

/// Time between a job's reports. Each is an entry of the cluster's log.
const REPORT_EVERY: Duration = Duration::from_secs(5);

impl Worker {
    /// Does jobs until `stop`. The job that it has then is free for another worker at once.
    pub async fn work(&self, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        while let Either::Right((assignment, _)) = select(&mut stop, pin!(self.take())).await {
            let attempt = Attempt::new(self, assignment);
            if let Either::Left(_) = select(&mut stop, pin!(self.see_through(&attempt))).await {
                attempt.log("is returned to the queue because the worker is stopping");
                return attempt.give_up(String::new()).await;
            }
        }
    }

    async fn take(&self) -> Assignment {
        let mut takes = true;
        loop {
            let offer = Offer {
                worker: self.name.clone(),
                repositories: self.repositories(),
                takes,
                read_only: self.read_only(),
            };
            // The listener logs that the cluster does not answer.
            match self.link.call(None, Call::Offer(offer)).await {
                Ok(answer) => match answer.assignment {
                    Some(assignment) => return *assignment,
                    None => takes = answer.yes && !takes,
                },
                Err(_) => self.machine.sleep(PAUSE).await,
            }
        }
    }

    async fn see_through(&self, attempt: &Attempt<'_>) {
        attempt.log("begins");
        let work = async {
            match &attempt.job().work {
                Work::Backup(work) => backup::run(attempt, work).await,
                Work::Restore(work) => restore::run(attempt, work).await,
                Work::Edit(work) => edit::edit(attempt, work).await,
                Work::Check(work) => edit::check(attempt, work).await,
                Work::Follow(work) => standby::follow(attempt, work).await,
                Work::Promote => standby::promote(attempt).await,
            }
        };
        let reports = async {
            loop {
                self.machine.sleep(REPORT_EVERY).await;
                if self
                    .link
                    .call(None, attempt.report(None))
                    .await
                    .is_ok_and(|answer| answer.is_over)
                {
                    return Err(Stop::Over);
                }
            }
        };
        let (ended, _) = select(Box::pin(work), Box::pin(reports)).await.factor_first();
        let failed = |problem| attempt.end(Outcome::Failed, problem);
        let finish = match ended {
            Ok(finish) => finish,
            Err(Stop::Never(problem)) => failed(problem),
            Err(Stop::Found(problem, check)) => Finish { check: Some(check), ..failed(problem) },
            Err(Stop::Lost(problem)) => {
                let found = Found { damaged: 1, cause: problem.clone(), ..Found::default() };
                Finish { found: Some(found), ..failed(problem) }
            }
            Err(Stop::TakenOver(problem)) => {
                let Job { name, repository, series, .. } = attempt.job();
                let problem = format!(
                    "{problem} now, which was promoted. Stop the hosts that use this volume, and \
                     run `ballastctl volume follow {name} {repository}/{series}`. To keep both \
                     volumes, back up this one with --new-series"
                );
                Finish { is_taken_over: true, ..failed(problem) }
            }
            Err(Stop::Later(problem)) => {
                attempt.log(&format!("waits: {problem}"));
                return attempt.give_up(problem).await;
            }
            Err(Stop::Over) => return attempt.log(OVER),
        };
        finish_with(attempt, finish).await;
    }
}

/// The cluster's answer does not say why an attempt is over.
const OVER: &str = "is not assigned to this worker any more. `ballastctl job list` shows whether \
                    the job has ended, was cancelled or has moved to another worker";

async fn finish_with(attempt: &Attempt<'_>, finish: Finish) {
    let text = match finish.end.outcome {
        Outcome::Done => "is done".to_owned(),
        Outcome::Damaged => format!("has found damage: {}", finish.problem),
        Outcome::Failed | Outcome::Cancelled => format!("has failed: {}", finish.problem),
    };
    match attempt.call(Call::Finish(finish)).await {
        Ok(_) => attempt.log(&text),
        Err(Stop::Over) => attempt.log(OVER),
        Err(
            Stop::Later(problem)
            | Stop::Never(problem)
            | Stop::Found(problem, _)
            | Stop::Lost(problem)
            | Stop::TakenOver(problem),
        ) => {
            attempt.log(&format!(
                "{text}, but the result could not be reported to the cluster: {problem}"
            ));
        }
    }
}
