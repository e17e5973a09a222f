//! A cluster of listed nodes grows to three and five, following `docs/guide/nodes.md`, and keeps
//! its data.

use ballast_e2e::guide::{Section, Shell};
use ballast_e2e::plain::Plain;
use ballast_e2e::process::run;
use ballast_e2e::wait::until_true;

fn describe(plain: &Plain, nodes: usize, level: u32) {
    plain.describe(nodes);
    plain.edit(1, "[listen]", &format!("level_max = {level}\n[listen]"));
}

fn running(test: &str, nodes: usize, level: u32) -> Plain {
    let mut plain = Plain::described(test, nodes);
    describe(&plain, nodes, level);
    plain.install(nodes);
    plain.wait_well(1, nodes);
    until_true("the level rises", 60, || plain.json(1, "cluster level")["level"] == level);
    plain
}

/// Grows the cluster from `before` nodes to `after`, following the guide.
fn grow(plain: &mut Plain, before: usize, after: usize, level: u32) {
    let guide = Section::of("nodes", "Adding listed nodes");
    let mut shell = Shell::new(&plain.scratch, &format!("localhost:{}", plain.ports(1).grpc));
    describe(plain, after, level);
    let others: Vec<String> = (2..=after).map(|node| plain.file(node)).collect();
    shell.replace("FILE", &plain.file(1)).replace("FILE...", &others.join(" "));
    shell.run(&guide.inline("ballastd check"));
    for node in before + 1..=after {
        run("fallocate", &["--length", "384MiB", &plain.scratch.file(&format!("pool-{node}"))]);
        shell.replace("FILE", &plain.file(node)).run(&guide.inline("ballastd format"));
        plain.adopt(node, shell.start(&guide.inline("ballastd run"), &format!("log-{node}")));
    }
    for node in (1..=before).filter(|_| level < 6) {
        plain.stop(node);
        plain.start(node);
        until_true("it answers again", 60, || plain.ctl(node, &["status"]).status.success());
    }
    plain.wait_well(after, after);
    shell.run(&guide.inline("ballastctl status"));
    let listed = shell.run(&guide.inline("ballastctl node list"));
    assert!((1..=after).all(|node| listed.contains(&format!("host-{node}"))), "{listed}");
}

fn grow_twice(level: u32) {
    let mut plain = running(&format!("grow-{level}"), 1, level);
    plain.create(1, "first", "1");
    plain.io(1, "first", "write -P 1 0 1M");

    grow(&mut plain, 1, 3, level);
    plain.io(2, "first", "read -P 1 0 1M");
    plain.create(3, "second", "3");
    if level == 6 {
        plain.say(2, "volume set first --replicas 3 --wait");
    }
    plain.io(3, "second", "write -P 2 0 1M");

    grow(&mut plain, 3, 5, level);
    plain.create(5, "third", "5");
    plain.io(4, "third", "write -P 3 0 1M");
    for node in [1, 4] {
        plain.kill(node);
    }
    for (volume, pattern) in
        [("first", 1), ("second", 2), ("third", 3)].into_iter().skip(usize::from(level < 6))
    {
        plain.io(5, volume, &format!("read -P {pattern} 0 1M"));
    }
}

mod long {
    use super::*;

    #[test]
    fn a_cluster_grows_from_one_node_to_three_and_five() {
        grow_twice(6);
    }

    #[test]
    fn below_level_6_it_grows_by_restarts() {
        grow_twice(5);
    }

    #[test]
    fn pools_are_formatted_and_added_as_the_guide_says() {
        let mut plain = Plain::described("add-pool", 1);
        let mut guide = Section::of("pools", "Formatting a pool");
        let mut shell = Shell::new(&plain.scratch, &format!("localhost:{}", plain.ports(1).grpc));
        shell.replace("FILE", &plain.file(1));
        let disk = plain.scratch.file("pool-1");
        run("fallocate", &["--length", "128MiB", &disk]);
        shell.run(&guide.take());
        // This one would allocate 100 GiB. Most other tests create smaller files by the same flag.
        assert!(guide.take().contains("--create 100GiB"));
        run("rm", &[&disk]);
        run("mkfs.ext4", &["-q", &disk, "128M"]);
        shell.run(&guide.take());
        plain.start(1);
        plain.wait_well(1, 1);

        plain.edit(1, "pool = \"pool-1\"", "pools = [\"pool-1\", \"added\"]");
        run("fallocate", &["--length", "128MiB", &plain.scratch.file("added")]);
        shell.run(&guide.take());
        plain.stop(1);
        plain.start(1);
        plain.wait_status(1, "2 of 2 ok");
    }

    #[test]
    fn nodes_that_were_dropped_from_the_files_get_no_new_volume() {
        let mut plain = running("dropped", 5, 5);
        // Put data on nodes 1 to 3, so that placement would prefer the emptier nodes 4 and 5.
        plain.say(1, "volume create first --size 64MiB --prefer 1,2,3 --wait");
        plain.io(1, "first", "write 0 32M");
        (1..=5).for_each(|node| plain.stop(node));
        describe(&plain, 3, 5);
        (1..=3).for_each(|node| plain.start(node));
        plain.wait_status(1, "Volumes:     1, 1 ok");
        plain.wait_status(1, "node host-5 is not in the configuration");
        plain.wait_status(1, "restart the answering node");
        plain.create(1, "second", "3");
        let shown = plain.say(1, "volume show second");
        assert!(!shown.contains("host-4") && !shown.contains("host-5"), "{shown}");
    }
}
