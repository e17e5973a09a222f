//! A node knows its pools by what is on the disks, whatever their order, paths and gaps.

use ballast_e2e::plain::{Plain, ballastd};
use ballast_e2e::process::{output, run};
use ballast_e2e::wait::until_true;

/// Names these pools in the file of node 1, whose list is `before`.
fn list(plain: &Plain, before: &mut String, pools: &[&str]) {
    let line = format!("pools = {pools:?}");
    plain.edit(1, before, &line);
    *before = line;
}

fn pool_of(plain: &Plain, shard: u32) -> Option<String> {
    let pools = plain.json(1, "pool list")["pools"].take();
    let pool = pools.as_array()?.iter().find(|it| it["shard"] == shard && it["state"] == "ok")?;
    pool["id"].as_str().map(str::to_owned)
}

/// Whether the superblock has the pool's shard (docs/internals/disk-format.md).
fn has_recorded_shard(plain: &Plain, pool: &str) -> bool {
    run("od", &["-An", "-tu4", "-j292", "-N4", &plain.scratch.file(pool)]).trim() != "0"
}

/// A node that had three disks, and runs without the second. `db` is only on the third. Returns the
/// line that lists its pools too.
fn with_a_gap(test: &str, level: u32) -> (Plain, String) {
    let (mut plain, mut line) = (Plain::described(test, 1), "pool = \"pool-1\"".to_owned());
    plain.edit(1, "node = 1\n", &format!("node = 1\nlevel_max = {level}\n"));
    list(&plain, &mut line, &["a", "b", "c"]);
    run(&ballastd(), &["format", "--config", &plain.file(1), "--create", "160MiB"]);
    plain.start(1);
    plain.wait_well(1, 3);
    until_true("the level", 60, || plain.json(1, "cluster level")["level"] == level);
    for shard in [0, 1] {
        plain.say(1, &format!("pool retire --node 1 --pool {}", pool_of(&plain, shard).unwrap()));
    }
    plain.create(1, "db", "1");
    plain.io(1, "db", "write -P 7 0 1M");
    let are_recorded = || ["a", "b", "c"].map(|pool| has_recorded_shard(&plain, pool));
    until_true("shards are recorded from level 7 on", 60, || are_recorded() == [level >= 7; 3]);

    plain.stop(1);
    std::fs::rename(plain.scratch.file("c"), plain.scratch.file("moved")).unwrap();
    list(&plain, &mut line, &["moved", "a"]);
    run(&ballastd(), &["check", "--config", &plain.file(1)]);
    plain.start(1);
    until_true("all is well", 60, || plain.ctl(1, &["status", "--exit-code"]).status.success());
    plain.io(1, "db", "read -P 7 0 1M");
    (plain, line)
}

#[test]
fn a_retired_disk_leaves_a_gap_and_a_new_one_gets_the_number_that_is_asked_for() {
    let (mut plain, mut line) = with_a_gap("identities", 7);
    list(&plain, &mut line, &["new", "moved", "a"]);
    run(&ballastd(), &["format", "--config", &plain.file(1), "--create", "160MiB", "--shard", "5"]);
    plain.stop(1);
    plain.start(1);
    plain.wait_status(1, "3 of ");
    until_true("the new pool is accepted", 60, || pool_of(&plain, 5).is_some());

    plain.stop(1);
    list(&plain, &mut line, &["new", "moved"]);
    let refused = output(&ballastd(), &["run", "--config", &plain.file(1)]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("lacks the node's first pool"));
}

#[test]
fn pools_that_have_not_recorded_their_shards_take_them_from_the_cluster() {
    with_a_gap("identities-6", 6);
}
