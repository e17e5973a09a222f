//! `scripts/demo.sh`, the README's first command, on the programs that are built.

use ballast_e2e::process::{Running, run, with_argument_below};
use ballast_e2e::repository;
use ballast_e2e::scratch::{self, Scratch};
use ballast_e2e::wait::until_true;

#[test]
fn the_demo_survives_a_killed_node_and_stays_up_until_it_is_stopped() {
    let scratch = Scratch::new("demo");
    let (data, log) = (scratch.file("cluster"), scratch.path().join("log"));
    let programs = format!("BALLAST_PROGRAMS={}", scratch::binaries().display());
    let script = repository().join("scripts/demo.sh").display().to_string();
    let starting = (scratch::lock("starting"), ballast_e2e::ports::shield_others());
    let mut demo = Running::start(&log, &["env", &programs, &script, &data], false);
    let mut await_text = |text: &str| {
        until_true(text, 120, || {
            assert!(demo.is_running(), "{}", demo.log());
            demo.log().contains(text)
        });
    };
    await_text("Writing to the volume");
    drop(starting);
    await_text("?token=");
    let text = demo.log();
    assert!(text.contains("Every block holds its last acknowledged write"), "{text}");
    assert!(text.contains("nvme connect -t tcp"), "{text}");
    let pasted = text.lines().find(|line| line.starts_with("  qemu-io ")).expect("a line for NBD");
    assert!(run("bash", &["-c", pasted]).contains("read 1048576/1048576 bytes"));

    let pasted = text.lines().find(|line| line.ends_with(" volume list")).expect("a command");
    let ballastctl = |words: &str| run("bash", &["-c", &pasted.replace("volume list", words)]);
    until_true("the repository", 60, || ballastctl("backup repositories").contains("local"));
    ballastctl("backup create --volume demo --to local --wait");
    assert!(ballastctl("backup list local/demo").contains("stored"));

    let link = text.lines().find(|line| line.contains("?token=")).expect("it was awaited").trim();
    let jar = scratch.file("cookies");
    assert!(
        run("curl", &["-fsSL", "--noproxy", "*", "-c", &jar, link]).contains("<h1>Overview</h1>")
    );

    run("kill", &[&demo.pid().to_string()]);
    until_true("the demo's end", 60, || !demo.is_running());
    assert!(with_argument_below(scratch.path()).is_empty(), "a node outlived the demo");
}
