//! A host dies and leaves a damaged file system, and an administrator follows the guide.

use ballast_e2e::cluster::Cluster;
use ballast_e2e::guide::{Section, Shell, number_after};
use ballast_e2e::vm::{self, Guest};

#[test]
fn a_dead_hosts_volume_is_taken_over_and_its_file_system_repaired() {
    let (guest, cluster) = (Guest::take(), Cluster::start("vm-by-hand"));
    let (mut shell, uri) = (Shell::beside(&cluster), cluster.uri(1));
    shell.run("mkfs.ext4 -q image 16M && debugfs -w -R 'sif <2> links_count 9' image");
    shell.run(&format!("nbdcopy image {uri} && ballastctl volume attach demo --host node-a"));

    assert!(shell.follow(&mut Section::of("node-failure", "Node failures"), 3).contains("node-a"));
    shell
        .replace("first", "demo")
        .follow(&mut Section::of("node-failure", "The pod's node dies"), 1);
    assert!(shell.run("ballastctl lease list").contains("node-b"));
    shell.replace("detach db", "detach demo").replace("web-1_map-5f3a09c2", "node-b");
    shell.follow(&mut Section::of("plain-host", "Leases"), 1);

    let [attach, copy, connect, repair, disconnect, detach] =
        Section::of("trouble", "A pod does not start").all();
    let granted = shell.replace("NAME", "demo").replace("HOST", "repairer").run(&attach);
    let export = format!("demo@lease={}", number_after(&granted, "lease=").expect(&granted));
    let port = number_after(&uri, "127.0.0.1:").expect(&uri);
    shell.replace("NODE:10809/EXPORT", &format!("127.0.0.1:{port}/{export}")).run(&copy);
    guest.run(&connect.replace("EXPORT NODE 10809", &format!("{export} {} {port}", vm::HOST)));
    // It asks its questions only on a terminal, and exits with 1 if it has repaired something.
    let (code, said) = guest.output(&format!("yes | E2FSCK_FORCE_INTERACTIVE=1 {repair}"));
    assert_eq!(code, 1, "{said}");
    guest.run(&disconnect);
    assert_eq!(shell.run(&detach).trim(), "released");

    shell.run_failing("e2fsck -fn copy.raw");
    shell.run(&format!("nbdcopy {uri} repaired.raw && e2fsck -fn repaired.raw"));
}
