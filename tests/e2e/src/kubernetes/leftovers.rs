//! Cleans up what a cluster creates outside its folder: network namespaces and control groups,
//! named after the owning process.

use std::fs;
use std::path::PathBuf;

use crate::process::{self, output};

const PREFIX: &str = "bk";

/// The name prefix of this process's cluster.
pub(super) fn own_prefix() -> String {
    format!("{PREFIX}{}", std::process::id())
}

/// Cleans up after clusters whose owning process was killed.
pub(super) fn clear_dead() {
    for name in networks() {
        let prefix = name.split('-').next().expect("there is a first part");
        let owner = prefix.strip_prefix(PREFIX).and_then(|pid| pid.parse().ok());
        if owner.is_some_and(|pid| !process::is_alive(pid)) {
            clear(prefix);
        }
    }
}

/// Removes the namespaces and control groups of a cluster whose processes have exited.
pub(super) fn clear(prefix: &str) {
    for name in networks() {
        if name.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('-')) {
            output("ip", &["netns", "delete", &name]);
        }
    }
    // Containers have both cgroup v1 and v2 groups.
    for group in trees().map(|tree| tree.join(prefix)).filter(|group| group.exists()) {
        let group = group.display().to_string();
        output("find", &[&group, "-depth", "-type", "d", "-exec", "rmdir", "{}", ";"]);
    }
}

fn networks() -> impl Iterator<Item = String> {
    let entries = fs::read_dir("/run/netns").into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned())
}

fn trees() -> impl Iterator<Item = PathBuf> {
    let trees = fs::read_dir("/sys/fs/cgroup").expect("control groups are mounted").flatten();
    trees.map(|tree| tree.path())
}

/// The cgroup v1 hierarchies, each with its own controllers.
pub(super) fn group_trees() -> Vec<PathBuf> {
    let trees: Vec<PathBuf> = trees().filter(|tree| tree.join("tasks").exists()).collect();
    assert!(
        !trees.is_empty(),
        "the cluster needs control groups of version 1 at /sys/fs/cgroup: boot with \
         systemd.unified_cgroup_hierarchy=0"
    );
    trees
}
