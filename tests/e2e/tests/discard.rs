//! A pool discards freed space on its block device: here a loop device, whose file then has holes.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use ballast_e2e::cluster::{Cluster, MIB, Options};
use ballast_e2e::process::run;
use ballast_e2e::wait::until_true;

#[test]
fn freed_space_is_discarded_on_the_device_and_live_data_is_kept() {
    let more = vec!["--pool-size".into(), "512MiB".into()];
    let options = Options { nodes: 1, volume_mib: 160, more, ..Options::default() };
    let mut cluster = Cluster::with("discard", &options);
    assert_eq!(cluster.interrupt(), 0, "{}", cluster.log());
    let (pool, file) = (cluster.scratch.file("data/node-1/pool"), cluster.scratch.file("disk"));
    run("cp", &["--sparse=always", &pool, &file]);
    let device = run("losetup", &["--find", "--show", &file]);
    // Detaching an open device is deferred until its last close, however the test ends.
    let _open = fs::File::open(device.trim()).expect("the device is there");
    run("losetup", &["--detach", device.trim()]);
    fs::remove_file(&pool).expect("the pool is there");
    symlink(device.trim(), &pool).expect("a link can be made");
    cluster.start_again(&options);

    let uri = cluster.uri(1);
    let io = |command| run("qemu-io", &["-f", "raw", "-d", "unmap", "-c", command, &uri]);
    let allocated_mib = || fs::metadata(&file).expect("the file is there").blocks() * 512 / MIB;
    io("write -P 0x61 0 160M");
    assert!(allocated_mib() >= 160, "{} MiB", allocated_mib());
    io("discard 8M 144M");
    until_true("holes where the trimmed blocks were", 60, || allocated_mib() < 80);

    assert_eq!(cluster.interrupt(), 0, "{}", cluster.log());
    cluster.start_again(&options);
    for read in ["read -P 0x61 0 8M", "read -P 0 8M 144M", "read -P 0x61 152M 8M"] {
        io(read);
    }
}
