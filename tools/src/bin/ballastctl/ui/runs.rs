//! The plans that were shown, and the actions that were confirmed. Those go on when their page is
//! closed.

use std::cell::{OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use super::Site;
use super::access::new_token;
use super::limits::RUNS_MAX;
use crate::commands::Cli;
use crate::context::Context;
use crate::failure::Failure;

/// What a user agrees to with a plan.
#[derive(PartialEq, Eq)]
pub struct Terms {
    pub cluster_id: String,
    pub line: String,
    pub promises: Vec<String>,
}

pub struct Run {
    /// Its plan's.
    pub id: String,
    pub title: String,
    pub line: String,
    /// The page that it was begun from.
    pub back: String,
    /// The link to its effect, and that one's text.
    pub next: (String, String),
    /// The cluster goes on with the work after the command.
    pub only_begins: bool,
    pub outcome: OnceCell<Outcome>,
}

pub enum Outcome {
    /// With what the command has printed.
    Done(String),
    Failed(String),
    /// The command has given up waiting, and it may have happened or still happen.
    Open(String),
}

impl From<Failure> for Outcome {
    fn from(failure: Failure) -> Self {
        match failure.is_unavailable() || matches!(failure, Failure::Unfinished(_)) {
            true => Self::Open(failure.to_string()),
            false => Self::Failed(failure.to_string()),
        }
    }
}

#[derive(Default)]
pub struct Runs {
    /// By their ids, newest first.
    offered: RefCell<VecDeque<(String, Terms)>>,
    begun: RefCell<VecDeque<Rc<Run>>>,
}

impl Runs {
    /// Notes a plan that is shown, and returns its id.
    pub fn offer(&self, terms: Terms) -> String {
        let (mut offered, id) = (self.offered.borrow_mut(), new_token());
        offered.truncate(RUNS_MAX - 1);
        offered.push_front((id.clone(), terms));
        id
    }

    /// Whether that plan was shown with these terms. It is true only once.
    pub fn accept(&self, id: &str, terms: &Terms) -> bool {
        let mut offered = self.offered.borrow_mut();
        let found =
            offered.iter().position(|offer| offer.0 == id).and_then(|nth| offered.remove(nth));
        found.is_some_and(|offer| offer.1 == *terms)
    }

    pub fn get(&self, id: &str) -> Option<Rc<Run>> {
        self.begun.borrow().iter().find(|run| run.id == id).cloned()
    }
}

/// `None` if too many are under way.
pub(super) fn begin(site: &Rc<Site>, run: Run, cli: Cli) -> Option<()> {
    let (site, run) = (site.clone(), Rc::new(run));
    {
        let mut all = site.runs.begun.borrow_mut();
        if all.len() >= RUNS_MAX {
            let ended = all.iter().position(|run| run.outcome.get().is_some())?;
            all.remove(ended);
        }
        all.push_back(run.clone());
    }
    tokio::task::spawn_local(async move {
        let outcome = cli.command.run(&Context::start(&cli.options, &site.client)).await;
        run.outcome.get_or_init(|| outcome.map_or_else(Outcome::from, Outcome::Done));
        site.watch.hurry();
    });
    Some(())
}
