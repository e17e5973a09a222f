//! The example PostgreSQL, and a client that records its acknowledged commits.

use std::path::PathBuf;

use ballast_e2e::kubernetes::until_true;

use crate::space::{READY, Space, example};

pub const POD: &str = "postgresql-0";

pub struct Database<'a>(&'a Space<'a>);

impl<'a> Database<'a> {
    /// Starts the database and inserts a thousand rows.
    pub fn start(space: &'a Space<'a>) -> Database<'a> {
        space.kubectl(&["apply", "-f", &example("postgresql.yaml")]);
        Database::fill(space)
    }

    /// The same on a certain node.
    pub fn start_on(space: &'a Space<'a>, node: &str) -> Database<'a> {
        let (grace, mut reader) = ("      terminationGracePeriodSeconds:", space.reader());
        let pinned = format!("      nodeSelector: {{kubernetes.io/hostname: {node}}}\n{grace}");
        let manifest = std::fs::read_to_string(example("postgresql.yaml")).expect("it is there");
        reader.write("postgresql.yaml", &manifest.replace(grace, &pinned));
        reader.run("kubectl apply -f postgresql.yaml");
        let database = Database::fill(space);
        assert_eq!(database.node(), node);
        database
    }

    /// Inserts a thousand rows into a database whose manifest is applied.
    pub fn fill(space: &'a Space<'a>) -> Database<'a> {
        let database = Database(space);
        database.await_answer(READY);
        database.ask("create table rows as select generate_series(1, 1000)");
        database
    }

    /// Waits for a server, whose pod may have to be made. It must have the thousand rows.
    #[track_caller]
    pub fn await_rows(&self, seconds: u64) {
        self.await_answer(seconds);
        assert_eq!(self.ask("select count(*) from rows"), "1000");
    }

    /// Polls the server itself, because Kubernetes still reports a pod on a dead node as ready.
    #[track_caller]
    fn await_answer(&self, seconds: u64) {
        let ask = ["-n", &self.0.name, "exec", POD, "--", "pg_isready", "-U", "postgres"];
        until_true("a database that answers", seconds, || {
            self.0.cluster.try_kubectl(&ask).status.success()
        });
    }

    pub fn ask(&self, query: &str) -> String {
        self.0.shell(POD, &format!("psql -U postgres -Atc '{query}'"))
    }

    pub fn node(&self) -> String {
        self.0.field(&format!("pod/{POD}"), ".spec.nodeName")
    }

    /// Starts a client in the server's pod that commits numbered rows until one fails.
    pub fn commit(&self) -> Commits {
        self.ask("create table commits (number serial)");
        let client = "printf '%s\\n' 'insert into commits default values returning number \\watch 0.05' \
                      | psql -U postgres -Atq >/var/run/postgresql/answered";
        self.0.shell(POD, &format!("({client}; true) >/dev/null 2>&1 &"));
        let pod = self.0.field(&format!("pod/{POD}"), ".metadata.uid");
        let file = format!("kubelet/pods/{pod}/volumes/kubernetes.io~empty-dir/run/answered");
        let commits = Commits(self.0.cluster.node(&self.node()).var_lib().join(file));
        until_true("a client", READY, || commits.0.exists());
        commits.await_more();
        commits
    }

    /// Asserts that every acknowledged commit is present.
    #[track_caller]
    pub fn assert_has(&self, commits: &Commits) {
        let last = commits.last();
        let found = self.ask(&format!("select count(*) from commits where number <= {last}"));
        assert_eq!(found, last.to_string(), "rows, and commits that were answered");
        println!("  all {last} commits that were answered are there");
    }
}

/// The client's commit log. It stays on the node's own disk until that kubelet removes the pod.
pub struct Commits(PathBuf);

impl Commits {
    fn last(&self) -> u64 {
        let notes = std::fs::read_to_string(&self.0).expect("the client's notes are there");
        notes.lines().filter_map(|line| line.parse().ok()).max().unwrap_or(0)
    }

    /// Waits for more commits, which proves that none has failed yet.
    #[track_caller]
    pub fn await_more(&self) {
        let before = self.last();
        until_true("further commits", READY, || self.last() > before + 20);
    }
}
