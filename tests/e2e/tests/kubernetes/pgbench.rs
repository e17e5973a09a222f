//! pgbench on the example PostgreSQL, and what a copy that was cut meanwhile must hold.

use std::collections::BTreeSet;

use ballast_e2e::kubernetes::until_true;

use crate::database::{Database, POD};
use crate::space::{READY, Space};

/// The numbers of transactions. A commit is visible before it returns to its client, so these
/// include all that have returned.
pub type Transactions = BTreeSet<u64>;

pub struct Pgbench<'a>(&'a Space<'a>);

impl<'a> Pgbench<'a> {
    /// On a database whose manifest is applied.
    pub fn start(space: &'a Space<'a>) -> Pgbench<'a> {
        Database::fill(space);
        space.shell(POD, "pgbench -U postgres -q --initialize --scale=1 2>&1");
        ask(space, POD, "alter table pgbench_history add number bigserial");
        space.shell(
            POD,
            "pgbench -U postgres -n --client=4 --rate=100 --time=3600 >/dev/null 2>&1 &",
        );
        Pgbench(space)
    }

    /// Waits for some that begin after this call, and returns all.
    pub fn more(&self) -> Transactions {
        let mut seen = transactions(self.0, POD);
        let wanted = (seen.len() + 100).max(500);
        until_true("transactions of pgbench", READY, || {
            seen = transactions(self.0, POD);
            seen.len() >= wanted
        });
        seen
    }

    /// The same, and ends it. So it has run through all that came before.
    pub fn stop(self) -> Transactions {
        let all = self.more();
        let clients = "pg_stat_activity where application_name = $$pgbench$$";
        ask(self.0, POD, &format!("select pg_terminate_backend(pid) from {clients}"));
        all
    }
}

fn ask(space: &Space, pod: &str, query: &str) -> String {
    space.shell(pod, &format!("psql -U postgres -Atc '{query}'"))
}

fn transactions(space: &Space, pod: &str) -> Transactions {
    let numbers = ask(space, pod, "select number from pgbench_history");
    numbers.lines().map(|line| line.parse().expect("a number")).collect()
}

/// Waits for a restored database, checks that no transaction is torn, and returns them all.
pub fn recovered(space: &Space, pod: &str) -> Transactions {
    space.kubectl(&["wait", "--for=create", &format!("pod/{pod}"), "--timeout=120s"]);
    space.ready(pod);
    let sums = "select sum(delta) from pgbench_history \
                union select sum(abalance) from pgbench_accounts \
                union select sum(tbalance) from pgbench_tellers \
                union select sum(bbalance) from pgbench_branches";
    let sums = ask(space, pod, sums);
    assert_eq!(sums.lines().count(), 1, "the books do not balance: {sums}");
    transactions(space, pod)
}

/// As [`recovered`]. It must have all of `before`, and only a part of `after`.
#[track_caller]
pub fn assert_cut_between(
    space: &Space,
    pod: &str,
    before: &Transactions,
    after: &Transactions,
) -> Transactions {
    let restored = recovered(space, pod);
    let missing: Vec<_> = before.difference(&restored).collect();
    assert!(missing.is_empty(), "committed before the request, and not restored: {missing:?}");
    assert!(restored.is_subset(after) && restored.len() < after.len());
    println!("  {} transactions before the request, {} restored", before.len(), restored.len());
    restored
}
