//! Takes one job after the other, and tells the cluster how each goes on and ends.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use ballast_cluster::backups::protocol::{Assignment, Call, Offer};
use ballast_cluster::backups::{Finish, Job, Outcome, Work};
use ballast_repository::Repository;
use futures_util::future::{Either, select};
use uuid::Uuid;

use crate::attempt::Attempt;
use crate::error::Stop;
use crate::limits::PAUSE;
use crate::world::{Link, Machine, Place, Purpose};
use crate::{backup, edit, listener, restore, standby};

/// Time between a job's reports. Each is an entry of the cluster's log.
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Does one job at a time. A program runs several, and one more that only listens.
pub struct Worker {
    pub(crate) name: String,
    pub(crate) link: Rc<dyn Link>,
    pub(crate) machine: Rc<dyn Machine>,
    pub(crate) places: BTreeMap<String, Rc<dyn Place>>,
    /// The last problem with each thing, so that it is logged once.
    problems: RefCell<BTreeMap<String, String>>,
}

impl Worker {
    /// `name` is what the cluster shows. `places` has the repositories by their names.
    pub fn new(
        name: String,
        link: Rc<dyn Link>,
        machine: Rc<dyn Machine>,
        places: BTreeMap<String, Rc<dyn Place>>,
    ) -> Self {
        Self { name, link, machine, places, problems: RefCell::default() }
    }

    /// Tells the cluster of the repositories, and answers what users ask about them. Never ends.
    pub async fn listen(&self) {
        listener::run(self).await;
    }

    /// Does jobs until `stop`. The job that it has then is free for another worker at once.
    pub async fn work(&self, stop: impl Future<Output = ()>) {
        let mut stop = pin!(stop);
        while let Either::Right((assignment, _)) = select(&mut stop, pin!(self.take())).await {
            let attempt = Attempt::new(self, assignment);
            if let Either::Left(_) = select(&mut stop, pin!(self.see_through(&attempt))).await {
                attempt.log("is given back");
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
                    Some(it) if it.job.work.is_some() => return *it,
                    _ => takes = answer.yes && !takes,
                },
                Err(_) => self.machine.sleep(PAUSE).await,
            }
        }
    }

    async fn see_through(&self, attempt: &Attempt<'_>) {
        attempt.log("begins");
        let work = async {
            match attempt.job().what() {
                Work::Backup(work) => backup::run(attempt, work).await,
                Work::Restore(work) => restore::run(attempt, work).await,
                Work::Edit(work) => edit::edit(attempt, work).await,
                Work::Check(work) => edit::check(attempt, work).await,
                Work::Follow(work) => standby::follow(attempt, work).await,
                Work::Promote(_) => standby::promote(attempt).await,
            }
        };
        let reports = async {
            loop {
                self.machine.sleep(REPORT_EVERY).await;
                if self.link.call(None, attempt.report(None)).await.is_ok_and(|it| it.is_over) {
                    return Err(Stop::Over);
                }
            }
        };
        let (ended, _) = select(Box::pin(work), Box::pin(reports)).await.factor_first();
        match ended {
            Ok(finish) => finish_with(attempt, finish).await,
            Err(Stop::Never(problem)) => {
                finish_with(attempt, attempt.end(Outcome::Failed, problem)).await
            }
            Err(Stop::Found(problem, check)) => {
                finish_with(
                    attempt,
                    Finish { check: Some(check), ..attempt.end(Outcome::Failed, problem) },
                )
                .await;
            }
            Err(Stop::TakenOver(problem)) => {
                let Job { name, repository, series, .. } = attempt.job();
                let problem = format!(
                    "{problem} now, which was promoted. Stop this volume's hosts, and run \
                     `ballastctl volume follow {name} {repository}/{}`. To keep both, back it up \
                     with --new-series",
                    series.uuid()
                );
                let failed = attempt.end(Outcome::Failed, problem);
                finish_with(attempt, Finish { is_taken_over: true, ..failed }).await;
            }
            Err(Stop::Later(problem)) => {
                attempt.log(&format!("waits: {problem}"));
                attempt.give_up(problem).await;
            }
            Err(Stop::Over) => attempt.log("was cancelled, or is another worker's"),
        }
    }

    pub(crate) fn repositories(&self) -> Vec<String> {
        self.places.keys().cloned().collect()
    }

    pub(crate) fn read_only(&self) -> Vec<String> {
        let read_only = self.places.iter().filter(|(_, it)| it.settings().is_read_only);
        read_only.map(|(name, _)| name.clone()).collect()
    }

    /// The repository that the cluster knows by this name and id.
    pub(crate) async fn open(
        &self,
        name: &str,
        id: Uuid,
        purpose: Purpose,
    ) -> Result<Repository, String> {
        let place = self.places.get(name).ok_or_else(|| format!("{} lacks {name}", self.name))?;
        let repository = place.open(purpose).await?;
        if repository.id() != id {
            return Err(format!(
                "{name} of the worker {} is the repository {}, but the cluster's is {id}: correct \
                 the worker's file, or run `ballastctl backup forget {name}`",
                self.name,
                repository.id()
            ));
        }
        Ok(repository)
    }

    /// Logs a problem with something when it is new, and when it is over.
    pub(crate) fn note(&self, thing: &str, problem: Option<String>) {
        let before = self
            .problems
            .borrow_mut()
            .insert(thing.to_owned(), problem.clone().unwrap_or_default());
        match problem {
            Some(problem) if before.as_ref() != Some(&problem) => {
                self.machine.log(&format!("{thing}: {problem}"));
            }
            None if before.is_none_or(|it| !it.is_empty()) => {
                self.machine.log(&format!("{thing}: in use"))
            }
            _ => {}
        }
    }
}

async fn finish_with(attempt: &Attempt<'_>, finish: Finish) {
    let text = match finish.end.outcome() {
        Outcome::Done => "is done".to_owned(),
        Outcome::Damaged => format!("has found damage: {}", finish.problem),
        Outcome::Failed | Outcome::Cancelled => format!("has failed: {}", finish.problem),
    };
    match attempt.call(Call::Finish(finish)).await {
        Ok(_) => attempt.log(&text),
        Err(Stop::Over) => attempt.log("has ended, or is another worker's"),
        Err(
            Stop::Later(problem)
            | Stop::Never(problem)
            | Stop::Found(problem, _)
            | Stop::TakenOver(problem),
        ) => {
            attempt.log(&format!("{text}, but the cluster has not heard that: {problem}"));
        }
    }
}
