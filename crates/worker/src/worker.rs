//! What a worker's jobs and its listener share: the link to the cluster, and the repository.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use ballast_repository::Repository;
use uuid::Uuid;

use crate::world::{Link, Machine, Place, Purpose};

/// Does one job at a time. For each repository, a program runs several, and one more that only
/// listens.
pub struct Worker {
    pub(crate) name: String,
    pub(crate) link: Rc<dyn Link>,
    pub(crate) machine: Rc<dyn Machine>,
    /// The name by which the cluster knows `place`.
    pub(crate) repository: String,
    pub(crate) place: Rc<dyn Place>,
    /// The last problem with each thing, so that it is logged once.
    problems: RefCell<BTreeMap<String, String>>,
}

impl Worker {
    /// `name` is what the cluster shows.
    pub fn new(
        name: String,
        link: Rc<dyn Link>,
        machine: Rc<dyn Machine>,
        (repository, place): (String, Rc<dyn Place>),
    ) -> Self {
        Self { name, link, machine, repository, place, problems: RefCell::default() }
    }

    pub(crate) fn repositories(&self) -> Vec<String> {
        vec![self.repository.clone()]
    }

    pub(crate) fn read_only(&self) -> Vec<String> {
        if self.place.settings().is_read_only { self.repositories() } else { Vec::new() }
    }

    /// Opens the repository, which the cluster knows by this id.
    pub(crate) async fn open(&self, id: Uuid, purpose: Purpose) -> Result<Repository, String> {
        let (name, repository) = (&self.repository, self.place.open(purpose).await?);
        if repository.id() != id {
            return Err(format!(
                "{name} on the worker {} is the repository {}, but the cluster expects {id}. \
                 Check the worker's configuration file, and that the right disk is mounted. If \
                 the expected repository is lost, run `ballastctl backup forget {name}`",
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
            None if before.is_none_or(|before| !before.is_empty()) => {
                self.machine.log(&format!("{thing}: in use"))
            }
            _ => {}
        }
    }
}
