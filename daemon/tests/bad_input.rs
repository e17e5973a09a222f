//! What `ballastd` must refuse: a clear message, the right exit code, and nothing written.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use crate::support::{Running, Scratch, assert_refused, ballastd, until};
use nix::sys::signal::Signal;

const BLOCK: usize = 4096;
const MIB: usize = 1 << 20;

/// Where the copies of the superblock lie.
fn superblocks(pool: &Path) -> Vec<u64> {
    let bytes = fs::read(pool).unwrap();
    let blocks = bytes.as_chunks::<BLOCK>().0.iter().enumerate();
    let found = blocks.filter(|(_, block)| block.starts_with(b"BLST"));
    found.map(|(number, _)| (number * BLOCK) as u64).collect()
}

fn patch(pool: &Path, offset: u64, bytes: &[u8]) {
    fs::File::options().write(true).open(pool).unwrap().write_all_at(bytes, offset).unwrap();
}

fn checksum(path: &Path) -> (usize, u32) {
    let bytes = fs::read(path).unwrap();
    (bytes.len(), ballast_block::checksum::crc32(&bytes))
}

#[test]
fn configurations_that_are_wrong_exit_with_2() {
    let scratch = Scratch::new("bad-config");
    let good = scratch.config("good.toml", 1, 1);
    let file = scratch.file("config.toml");
    for (text, says) in [
        ("no_such_key = 1\n".to_owned(), "no_such_key"),
        ("= = =\n".to_owned(), "config.toml"),
        (fs::read_to_string(&good).unwrap().replace("peer = \"127.0.0.1:9\"", ""), "peer"),
    ] {
        fs::write(&file, text).unwrap();
        assert_refused(&ballastd(&["run", "--config", &file]), 2, says);
        assert_refused(&ballastd(&["format", "--config", &file]), 2, says);
    }
    assert_refused(&ballastd(&["run", "--config", "/dev/zero"]), 2, "larger than 1MiB");
    fs::write(&file, "x".repeat(MIB / 2)).unwrap();
    assert!(ballastd(&["run", "--config", &file]).stderr.len() < 2000, "the line is cut");
    let missing = scratch.file("missing.toml");
    assert_refused(&ballastd(&["run", "--config", &missing]), 2, "missing.toml");
    assert_refused(&ballastd(&["run", "--config", &good, "--node", "7"]), 2, "node");
    assert_refused(&ballastd(&["run", "--config", &good, "--log-level", "loud"]), 2, "loud");
    assert_refused(&ballastd(&["format", "--config", &good, "--create", "much"]), 2, "much");
    assert!(!scratch.0.join("pool").exists(), "nothing was written");
}

#[test]
fn dev_refuses_before_it_writes() {
    let scratch = Scratch::new("bad-dev");
    let data = scratch.file("data");
    for (arguments, says) in [
        (&["--nodes", "101"][..], "nodes"),
        (&["--volume", "x"], "size"),
        (&["--volume", "x=12parsecs"], "12parsecs"),
        (&["--volume", "a/b=1GiB"], "a/b"),
        (&["--volume", "x=4097KB"], "4097KB"),
        (&["--pools", "0"], "--pools 0"),
        (&["--pools", "17"], "--pools 17"),
        (&["--pool-size", "1MiB"], "--pool-size"),
        (&["--log-level", "loud"], "loud"),
    ] {
        assert_refused(&ballastd(&[&["dev", "--data", &data], arguments].concat()), 2, says);
    }
    assert!(!Path::new(&data).exists(), "nothing was written");
    assert_refused(&ballastd(&["dev-node", "--data", &data, "--id", "1"]), 1, "no cluster");
    fs::create_dir(&data).unwrap();
    fs::write(scratch.0.join("data/letter"), "dear").unwrap();
    assert_refused(&ballastd(&["dev", "--data", &data]), 1, "letter");
    assert_eq!(fs::read_dir(&data).unwrap().count(), 1, "nothing was written");
}

#[test]
fn only_an_empty_disk_is_formatted() {
    let scratch = Scratch::new("bad-format");
    let config = scratch.config("config.toml", 1, 1);
    let pool = scratch.0.join("pool");
    let format = |more: &[&str]| ballastd(&[&["format", "--config", &config], more].concat());
    assert_refused(&format(&[]), 1, "pool");
    assert!(!pool.exists(), "a missing disk is not made by implication");
    assert_refused(&format(&["--create", "1MiB"]), 1, "1 MiB is too small");
    assert!(!pool.exists(), "a pool that is too small leaves nothing");

    let mut foreign = vec![0; 128 * MIB];
    foreign[1080] = 0x53;
    fs::write(&pool, &foreign).unwrap();
    assert_refused(&format(&[]), 1, "not empty");
    assert_refused(&format(&["--create", "128MiB"]), 1, "exists");
    assert!(fs::read(&pool).unwrap() == foreign, "it was not touched");
    let made = format(&["--overwrite-foreign"]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let id = String::from_utf8(made.stdout).unwrap();
    assert_eq!(id.trim().len(), 36, "the pool's id is printed: {id:?}");

    // A former pool is never formatted again, even with one superblock copy gone.
    let before = checksum(&pool);
    assert_refused(&format(&["--overwrite-foreign"]), 1, "already is this node's pool");
    assert_eq!(checksum(&pool), before);
    let copies = superblocks(&pool);
    assert_eq!(copies.len(), 2);
    patch(&pool, copies[0], &[0; BLOCK]);
    assert_refused(&format(&["--overwrite-foreign"]), 1, "already is this node's pool");
}

#[test]
fn a_new_node_needs_tls_or_the_word_insecure_and_an_existing_one_does_not() {
    let scratch = Scratch::new("bad-open");
    let config = scratch.config("config.toml", 1, 1);
    let open = fs::read_to_string(&config).unwrap().replace("insecure = true\n", "");
    fs::write(&config, &open).unwrap();
    let format = ["format", "--config", &config, "--create", "128MiB"];
    let check = || ballastd(&["check", "--config", &config]);
    for remedy in ["give the node a certificate", "`insecure = true`"] {
        assert_refused(&ballastd(&format), 2, remedy);
        assert!(String::from_utf8_lossy(&check().stdout).contains(remedy));
    }
    assert!(!scratch.0.join("pool").exists(), "nothing was written");
    assert!(ballastd(&[&format[..], &["--replacement", "1004"]].concat()).status.success());

    fs::remove_file(scratch.0.join("pool")).unwrap();
    scratch.config("config.toml", 1, 1);
    assert!(ballastd(&format).status.success());
    fs::write(&config, open.replace("pool = \"pool\"", "pools = ['pool', 'more']")).unwrap();
    assert!(ballastd(&[&format[..], &["--shard", "1"]].concat()).status.success());
    assert!(check().status.success(), "{:?}", check());
    let run = ["run", "--config", &config];
    Running::start(&scratch.0.join("log"), &run).wait_printed("node serves");
}

#[test]
fn several_pools_are_made_all_or_none() {
    let scratch = Scratch::new("bad-pools");
    let config = scratch.config("config.toml", 1, 1);
    let text = fs::read_to_string(&config).unwrap();
    let several = "pools = [\"a\", \"./b\", \"c\"]";
    fs::write(&config, text.replace("pool = \"pool\"", several)).unwrap();
    let exists = || ["a", "b", "c"].map(|name| scratch.0.join(name).exists());
    let format = |more: &[&str]| ballastd(&[&["format", "--config", &config], more].concat());
    let create = ["--create", "128MiB"];
    let create_and = |more: [&str; 2]| format(&[&create[..], &more].concat());

    assert_refused(&format(&[]), 1, "create the pool with `ballastd format");
    assert_refused(&create_and(["--shard", "3"]), 2, "--shard 3");
    let both = [&create[..], &["--shard", "1", "--replacement", "9"]].concat();
    assert_refused(&format(&both), 2, "--replacement");
    fs::write(scratch.0.join("c"), "dear").unwrap();
    assert_refused(&format(&create), 1, "exists");
    assert_eq!(exists(), [false, false, true], "nothing was made");
    fs::remove_file(scratch.0.join("c")).unwrap();

    let made = format(&create);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let ids = String::from_utf8(made.stdout).unwrap();
    assert_eq!((ids.lines().count(), exists()), (3, [true; 3]), "{ids:?}");
    // With existing files, one that is not empty keeps the blank one from being formatted too.
    fs::write(scratch.0.join("a"), vec![0; 128 * MIB]).unwrap();
    let before = checksum(&scratch.0.join("a"));
    assert_refused(&format(&[]), 1, "already is this node's pool");
    assert_eq!(checksum(&scratch.0.join("a")), before, "it was not touched");
    fs::remove_file(scratch.0.join("b")).unwrap();
    assert_refused(&format(&["--shard", "1"]), 1, "add --create SIZE to create a new file");
    let made = create_and(["--shard", "1"]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    assert_eq!(made.stdout.len(), 37, "one id");
    assert!(String::from_utf8_lossy(&made.stderr).contains("of volumes on a disk of 128 MiB"));
}

#[test]
fn a_second_pool_is_not_answered_with_advice_to_wipe_the_first() {
    let scratch = Scratch::new("bad-second");
    let config = scratch.config("a b;c.toml", 1, 1);
    let format = ["format", "--config", &config, "--create", "128MiB"];
    assert!(ballastd(&format).status.success());
    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, text.replace("pool = \"pool\"", "pools = [\"pool\", \"more\"]")).unwrap();
    let refused = ballastd(&format);
    assert_refused(&refused, 1, "use --shard 1");
    assert!(!String::from_utf8_lossy(&refused.stderr).contains("wipe"));
    let said = String::from_utf8(ballastd(&["check", "--config", &config]).stdout).unwrap();
    assert!(said.contains(&format!("--config '{config}' --shard 1")), "{said}");

    assert!(ballastd(&[&format[..], &["--shard", "1"]].concat()).status.success());
    fs::write(&config, text.replace("pool = \"pool\"", "pools = [\"more\", \"pool\"]")).unwrap();
    let checked = ballastd(&["check", "--config", &config]);
    assert!(checked.status.success(), "the order does not matter: {checked:?}");

    fs::copy(scratch.0.join("more"), scratch.0.join("copy")).unwrap();
    fs::write(&config, text.replace("pool = \"pool\"", "pools = ['more', 'pool', 'copy']"))
        .unwrap();
    let both = format!("{} and {}", scratch.file("more"), scratch.file("copy"));
    for command in ["run", "check", "format"] {
        assert_refused(&ballastd(&[command, "--config", &config]), 2, &both);
    }
}

#[test]
fn a_mistake_in_the_file_is_not_answered_with_advice_to_wipe_the_pool() {
    let scratch = Scratch::new("bad-advice");
    let config = scratch.config("config.toml", 1, 1);
    assert!(ballastd(&["format", "--config", &config, "--create", "128MiB"]).status.success());
    for (cluster, node) in [(1, 2), (2, 1)] {
        let wrong = scratch.config("wrong.toml", cluster, node);
        for command in ["format", "check", "run"] {
            let done = ballastd(&[command, "--config", &wrong]);
            let said = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
            assert!(done.status.code() == Some(1) && !said.contains("wipe"), "{said}");
        }
    }
}

#[test]
fn a_signature_at_the_end_of_a_disk_is_found() {
    let scratch = Scratch::new("bad-signature");
    let (config, pool) = (scratch.config("config.toml", 1, 1), scratch.0.join("pool"));
    fs::File::create(&pool).unwrap().set_len(128 * MIB as u64).unwrap();
    // An md superblock of version 0.90: its magic number, its version and its member's KiB.
    let words = [0xa92b_4efc_u32, 0, 90, 0, 0, 0, 0, 0, 1024].map(u32::to_le_bytes);
    patch(&pool, 128 * MIB as u64 - (64 << 10), &words.concat());
    assert_refused(&ballastd(&["format", "--config", &config]), 1, "linux_raid_member");
    assert_eq!(ballastd(&["check", "--config", &config]).status.code(), Some(1));
    let made = ballastd(&["format", "--config", &config, "--overwrite-foreign"]);
    assert_refused(&made, 0, "wipefs");
}

#[test]
fn other_programs_see_that_a_pool_is_not_empty() {
    let scratch = Scratch::new("bad-taken");
    let (config, pool) = (scratch.config("config.toml", 1, 1), scratch.0.join("pool"));
    let tool = |program: &str, arguments: &[&str]| {
        let done = Command::new(format!("/sbin/{program}")).args(arguments).arg(&pool).output();
        String::from_utf8(done.unwrap().stdout).unwrap()
    };
    let table = || tool("blkid", &["-p", "-s", "PTTYPE", "-o", "value"]);
    // The disk does not end with a whole block.
    let last_sector = 128 * MIB + 512;
    fs::File::create(&pool).unwrap().set_len(last_sector as u64 + 512).unwrap();
    patch(&pool, last_sector as u64, b"EFI PART");
    patch(&pool, 0, b"data");
    let has_gpt = || fs::read(&pool).unwrap()[last_sector..].starts_with(b"EFI PART");
    assert_refused(&ballastd(&["format", "--config", &config]), 1, "not empty");
    assert!(has_gpt(), "a refusal writes nothing");
    let made = ballastd(&["format", "--config", &config, "--overwrite-foreign"]);
    assert!(made.status.success() && made.stderr.is_empty(), "{made:?}");
    assert_eq!((table().trim(), has_gpt()), ("PMBR", false));

    tool("wipefs", &["--all", "--force"]);
    assert_eq!(table(), "");
    let run = ["run", "--config", &config];
    Running::start(&scratch.0.join("log"), &run).wait_printed("node serves");
    assert_eq!(table().trim(), "PMBR", "a start writes it again");
}

#[test]
fn a_pool_in_memory_is_made_only_on_request_and_always_opens() {
    let scratch = Scratch::new("bad-memory");
    let config = scratch.config("config.toml", 1, 1);
    let memory = Scratch(format!("/dev/shm/ballast-test-{}", std::process::id()).into());
    fs::create_dir(&memory.0).unwrap();
    let own = ["--config", &config, "--pool", &memory.file("pool")];
    let said = ballastd(&[&["check"], &own[..]].concat()).stdout;
    assert!(String::from_utf8_lossy(&said).contains("is stored in memory"));
    let format = || ballastd(&[&["format", "--create", "96MiB"], &own[..]].concat());
    assert_refused(&format(), 1, "`volatile = true`");
    let joining = format!(
        "cluster = '0f2b5c3e-7a4d-4c1b-9e56-000000000001'\nname = 'a'\ninsecure = true\n\
         join = ['127.0.0.1:9']\n[[disks]]\ndirectory = {:?}\nsize = '96MiB'\nformat = true\n",
        memory.0
    );
    fs::write(scratch.0.join("joining.toml"), joining).unwrap();
    for command in ["run", "check"] {
        let done = ballastd(&[command, "--config", &scratch.file("joining.toml")]);
        let said = String::from_utf8([done.stdout, done.stderr].concat()).unwrap();
        assert!(done.status.code() == Some(1) && said.contains("`volatile = true`"), "{said}");
    }
    assert_eq!(fs::read_dir(&memory.0).unwrap().count(), 0, "nothing was made");

    let text = fs::read_to_string(&config).unwrap();
    fs::write(&config, format!("volatile = true\n{text}")).unwrap();
    let made = format();
    fs::write(&config, text).unwrap();
    // Before Linux 6.6 tmpfs has no direct I/O.
    if !String::from_utf8_lossy(&made.stderr).contains("no direct I/O") {
        assert_refused(&made, 0, "is stored in memory");
        let run = [&["run"], &own[..]].concat();
        Running::start(&scratch.0.join("log"), &run).wait_printed("is stored in memory");
    }
}

#[test]
fn only_the_pool_that_is_named_is_wiped() {
    let scratch = Scratch::new("bad-wipe");
    let config = scratch.config("config.toml", 1, 1);
    let made = ballastd(&["format", "--config", &config, "--create", "128MiB"]);
    let id = String::from_utf8(made.stdout).unwrap().trim().to_owned();
    let (pool, file) = (scratch.0.join("pool"), scratch.file("pool"));
    let before = checksum(&pool);
    assert_refused(&ballastd(&["wipe", "--pool", &file]), 1, &format!("add --id {id}"));
    let other = id.replace(&id[..4], "ffff");
    assert_refused(&ballastd(&["wipe", "--pool", &file, "--id", &other]), 1, &id);
    let mut running = Running::start(&scratch.0.join("log"), &["run", "--config", &config]);
    running.wait_printed("node serves");
    assert_refused(&ballastd(&["wipe", "--pool", &file, "--id", &id]), 1, "is in use");
    drop(running);
    let copies = superblocks(&pool);
    let wiped = ballastd(&["wipe", "--pool", &file, "--id", &id]);
    assert!(wiped.status.success(), "{}", String::from_utf8_lossy(&wiped.stderr));
    assert!(copies.len() == 2 && superblocks(&pool).is_empty() && checksum(&pool).0 == before.0);
    assert_refused(&ballastd(&["wipe", "--pool", &file, "--id", &id]), 1, "is blank");
    assert!(ballastd(&["format", "--config", &config]).status.success(), "it can be used again");

    // A pool with damaged superblocks has no readable id and is named `damaged`.
    for copy in superblocks(&pool) {
        patch(&pool, copy + 100, &[0xff; 8]);
    }
    assert_refused(&ballastd(&["wipe", "--pool", &file]), 1, "--id damaged");
    let named = ["wipe", "--pool", &file, "--id", "damaged"];
    assert_refused(&ballastd(&named), 1, "may have volumes");
    assert!(ballastd(&[&named[..], &["--destroy-volumes"]].concat()).status.success());
    fs::write(&pool, vec![7; 2 * MIB]).unwrap();
    let foreign = checksum(&pool);
    assert_refused(&ballastd(&["wipe", "--pool", &file, "--id", "damaged"]), 1, "no Ballast pool");
    assert_eq!(checksum(&pool), foreign);
}

#[test]
fn check_reports_problems_that_would_keep_a_node_from_starting() {
    let scratch = Scratch::new("bad-check");
    let config = scratch.config("config.toml", 1, 1);
    let check = |more: &[&str]| {
        let done = ballastd(&[&["check", "--config", &config], more].concat());
        (done.status.code(), String::from_utf8(done.stdout).unwrap())
    };
    let (code, said) = check(&[]);
    assert!(code == Some(1) && said.contains("/pool does not exist"), "{said}");
    assert!(!scratch.0.join("pool").exists(), "it only looks");
    assert!(ballastd(&["format", "--config", &config, "--create", "128MiB"]).status.success());
    let (code, said) = check(&[]);
    assert_eq!(code, Some(0), "{said}");

    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let (code, said) = check(&["--grpc-listen", &address]);
    assert!(code == Some(1) && said.contains("in use by another program"), "{said}");
    drop(taken);
    let (code, said) = check(&["--grpc-listen", &address, "--metrics-listen", &address]);
    assert!(code == Some(1) && said.contains("overlaps"), "{said}");
    let pool = fs::File::options().write(true).open(scratch.0.join("pool")).unwrap();
    pool.set_len(160 * MIB as u64).unwrap();
    let (code, said) = check(&[]);
    assert!(code == Some(0) && said.contains("has grown by 32 MiB"), "{said}");

    let other = scratch.config("other.toml", 2, 1);
    let (code, said) = check(&["--others", &other]);
    assert!(code == Some(1) && said.contains("belongs to cluster"), "{said}");
    let (code, said) = check(&["--others", &config]);
    assert!(code == Some(1) && said.contains("configures node 1, and so does"), "{said}");
    let (code, said) = check(&["--nbd-listen", "192.0.2.1:10809"]);
    assert!(code == Some(1) && said.contains("is not an address of this machine"), "{said}");
    for (socket, exit, says) in [
        (scratch.file("no/nbd.sock"), 0, "is missing: create it"),
        (format!("/{}", "x".repeat(107)), 1, "up to 107 bytes"),
        (config.clone(), 1, "is not a socket"),
    ] {
        let (code, said) = check(&["--nbd-socket", &socket]);
        assert!(code == Some(exit) && said.contains(says), "{said}");
    }
    let done = ballastd(&["check", "--config", &other]);
    let said = String::from_utf8(done.stdout).unwrap();
    assert!(done.status.code() == Some(1) && said.contains("not this node's pool"), "{said}");
    assert!(said.contains("`cluster` in this file does not match"), "{said}");
}

#[test]
fn disks_that_are_not_this_nodes_pool_are_refused_and_not_touched() {
    let scratch = Scratch::new("bad-disks");
    let config = scratch.config("config.toml", 1, 1);
    let other_cluster = scratch.config("other-cluster.toml", 2, 1);
    let other_node = scratch.config("other-node.toml", 1, 2);
    let pool = scratch.0.join("pool");
    assert_refused(&ballastd(&["run", "--config", &config]), 1, "pool");
    assert!(!pool.exists(), "a missing disk is not made");
    let made = ballastd(&["format", "--config", &config, "--create", "128MiB"]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let copies = superblocks(&pool);
    let good = scratch.0.join("good");
    fs::copy(&pool, &good).unwrap();
    let refused = |config: &str, says: &str| {
        let before = checksum(&pool);
        assert_refused(&ballastd(&["run", "--config", config]), 1, says);
        let checked = ballastd(&["check", "--config", config]);
        let is_blank = String::from_utf8_lossy(&checked.stdout).contains("blank");
        assert!(is_blank || checked.status.code() == Some(1), "{says}: check passes it");
        assert_eq!(checksum(&pool), before, "{says}: the disk was written to");
        fs::copy(&good, &pool).unwrap();
    };
    refused(&other_cluster, "cluster");
    refused(&other_node, "node 1");

    fs::write(&pool, vec![0; 128 * MIB]).unwrap();
    refused(&config, "no Ballast superblock: both superblock locations are blank");

    for &copy in &copies {
        patch(&pool, copy, b"NOPE");
    }
    refused(&config, "no Ballast superblock: the disk holds other data");

    for &copy in &copies {
        patch(&pool, copy + 64, &[0xa5; BLOCK - 64]);
    }
    refused(&config, "superblocks are damaged");

    // Superblocks as a newer version would write them: a higher version and a valid checksum.
    for &copy in &copies {
        let mut block = fs::read(&pool).unwrap()[copy as usize..][..BLOCK].to_vec();
        block[8..12].copy_from_slice(&99_u32.to_le_bytes());
        block[4..8].fill(0);
        let crc = ballast_block::checksum::crc32(&block);
        block[4..8].copy_from_slice(&crc.to_le_bytes());
        patch(&pool, copy, &block);
    }
    refused(&config, "needs a newer version");

    fs::File::options().write(true).open(&pool).unwrap().set_len(100 * MIB as u64).unwrap();
    refused(&config, "part of the disk is missing");
}

#[test]
fn a_pool_in_use_is_refused() {
    let scratch = Scratch::new("bad-in-use");
    let config = scratch.config("config.toml", 1, 1);
    let made = ballastd(&["format", "--config", &config, "--create", "128MiB"]);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    let mut first = Running::start(&scratch.0.join("log"), &["run", "--config", &config]);
    first.wait_printed("node serves");
    assert_refused(&ballastd(&["run", "--config", &config]), 1, "in use");
    first.signal(Signal::SIGTERM);
    assert!(first.wait().success(), "{}", first.printed());
    until("the end of both", || scratch.processes().is_empty().then_some(()));
}
