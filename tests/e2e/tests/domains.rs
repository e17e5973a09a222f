//! A volume with its majority in one zone, as `docs/guide/replicas.md` says.

use ballast_e2e::plain::Plain;
use ballast_e2e::wait::until_true;

const STOPS: &str = "if zone a fails: add a node in a third zone";

/// The value of a metric for a zone, on node 1.
fn of_zone(plain: &Plain, metric: &str, zone: &str) -> Option<String> {
    let (page, label) = (plain.page(1, "/metrics").1, format!("zone=\"{zone}\""));
    let line = page.lines().find(|line| line.starts_with(metric) && line.contains(&label))?;
    Some(line.rsplit(' ').next()?.to_owned())
}

#[test]
fn every_command_names_the_zone_that_a_volume_cannot_do_without() {
    let mut plain = Plain::described("domains", 3);
    for (node, zone) in (1..).zip(["a", "a", "b"]) {
        plain.edit(node, "[memory]", &format!("[labels]\nzone = '{zone}'\n[memory]"));
    }
    plain.install(3);
    plain.wait_well(1, 3);
    plain.wait_status(1, &format!("the cluster group loses its quorum {STOPS}"));
    plain.create(1, "lone", "1");
    let created = plain.ctl(1, &["volume", "create", "db", "--size", "8MiB", "--wait"]);
    let warning = format!("warning: volume db stops {STOPS}");
    assert!(created.status.success(), "{created:?}");
    assert!(String::from_utf8_lossy(&created.stderr).contains(&warning), "{created:?}");
    plain.wait_status(1, &format!("1 volume stops {STOPS}"));
    plain.wait_well(1, 3);
    assert!(plain.say(1, "explain volume db").contains(&warning));
    assert!(!plain.say(1, "explain volume lone").contains("volume lone stops"));
    for metric in ["ballast_domain_dependent_volumes", "ballast_domain_holds_quorum"] {
        let values = ["a", "b"].map(|zone| of_zone(&plain, metric, zone).unwrap_or_default());
        assert_eq!(values, ["1", "0"], "{metric}");
    }

    plain.stop(1);
    plain.stop(2);
    plain.wait_status(3, "replicas of volume db are reachable, so I/O is blocked");

    plain.edit(2, "zone = 'a'", "zone = 'c'");
    plain.start(1);
    plain.start(2);
    plain.wait_well(1, 3);
    until_true("the end of the notes", 60, || !plain.say(1, "status").contains("in-one-domain"));
}
