//! A PostgreSQL workload that records which commits were acknowledged.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::postgres::Postgres;
use crate::process::Running;

/// Clients of one load.
pub const CLIENTS: u64 = 4;

/// pgbench, whose log holds a line for every transaction that returned.
#[derive(Debug)]
pub struct Commits {
    bench: Running,
    folder: PathBuf,
    name: String,
    first: u64,
}

impl Commits {
    /// Creates the tables. `firsts` holds the first client number of each load.
    #[track_caller]
    pub fn prepare(server: &Postgres, firsts: &[u64]) {
        server.query("create table committed (client int, n int, filler text)");
        server.query("create table counters (client int primary key, n int)");
        for first in firsts {
            let last = first + CLIENTS - 1;
            let clients = format!("select c, 0 from generate_series({first}, {last}) c");
            server.query(&format!("insert into counters {clients}"));
        }
    }

    /// Starts a load whose clients are numbered from `first`. Its logs go to `folder`, which is not
    /// on the volume.
    #[track_caller]
    pub fn start(
        server: &Postgres,
        folder: &Path,
        name: &str,
        first: u64,
        seconds: u64,
    ) -> Commits {
        let path = |file: String| folder.join(file).display().to_string();
        let (script, prefix) = (path(format!("{name}.sql")), path(format!("{name}.commits")));
        // Every client numbers its transactions; pgbench's log says how many returned.
        let text = format!(
            "\\set n :n + 1\n\\set client :client_id + {first}\nbegin;\n\
             insert into committed values (:client, :n, repeat('x', 200));\n\
             update counters set n = n + 1 where client = :client;\ncommit;\n"
        );
        fs::write(&script, text).expect("a file can be written");
        let (seconds, clients) = (seconds.to_string(), CLIENTS.to_string());
        let options = ["-n", "-T", &seconds, "-c", &clients, "-D", "n=0", "-l", "--log-prefix"];
        let options = [&options[..], &[&prefix, "-f", &script]].concat();
        let bench = server.pgbench(&folder.join(format!("{name}.log")), &options);
        Commits { bench, folder: folder.to_owned(), name: name.to_owned(), first }
    }

    /// The number of acknowledged commits in pgbench's log. The log is buffered, so it is complete
    /// only after pgbench exits.
    pub fn returned(&self) -> usize {
        self.log().lines().count()
    }

    fn log(&self) -> String {
        let prefix = format!("{}.commits.", self.name);
        let entries = fs::read_dir(&self.folder).expect("the folder is there").flatten();
        let logs = entries.filter(|e| e.file_name().to_string_lossy().starts_with(&prefix));
        logs.map(|entry| fs::read_to_string(entry.path()).unwrap_or_default()).collect()
    }

    /// Waits for pgbench and returns its exit code: 0 if every transaction succeeded.
    #[track_caller]
    pub fn wait(&mut self, seconds: u64) -> i32 {
        self.bench.wait(seconds)
    }

    /// Ends the load early: SIGALRM tells pgbench that its time is up.
    pub fn end(&self) {
        self.bench.signal(nix::sys::signal::Signal::SIGALRM);
    }

    /// pgbench's output.
    pub fn said(&self) -> String {
        self.bench.log()
    }

    /// Every commit that returned is in the database, whose tables agree.
    #[track_caller]
    pub fn assert_there(&self, server: &Postgres) {
        let mut returned: BTreeMap<u64, u64> = BTreeMap::new();
        for line in self.log().lines() {
            let client = line.split(' ').next().and_then(|word| word.parse::<u64>().ok());
            *returned.entry(client.expect("a client's number")).or_default() += 1;
        }
        assert_eq!(returned.len() as u64, CLIENTS, "{returned:?}");
        for (client, count) in returned {
            let client = client + self.first;
            let there = format!(
                "select count(distinct n) from committed where client = {client} and n <= {count}"
            );
            assert_eq!(server.query(&there), count.to_string(), "commits of client {client}");
            let consistent = format!(
                "select c.n = (select count(*) from committed k where k.client = {client}) \
                 from counters c where c.client = {client}"
            );
            assert_eq!(server.query(&consistent), "t", "client {client}: both tables agree");
        }
    }
}
