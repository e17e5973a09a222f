//! Linux's own devices at the lowest limits, and their health.

use ballast_csi_shim::v1::volume_capability::access_mode::Mode;
use ballast_e2e::wait::until_true;

use crate::csi_driver::{MIB, Used, block};
use crate::csi_health::await_on_host;
use crate::guest_driver::{InGuest, Way};
use crate::limits::assert_is_at;

fn with_device(test: &str, has_nvme: bool, script: impl FnOnce(&mut InGuest, &Used, &str)) {
    let mut host = InGuest::start_by(test, &Way { has_nvme, ..Way::default() });
    let used = host.create("raw", 32, block(Mode::SingleNodeWriter));
    host.stage(&used).expect("it is staged");
    let device = host.publish(&used, "pod").expect("it is published");
    assert_eq!(host.run("ls /sys/class/nvme").is_empty(), !has_nvme);
    script(&mut host, &used, &device);
    host.unpublish(&used, "pod").expect("it is unpublished");
    host.finish(&used);
    host.end();
}

fn at_the_floor(host: &mut InGuest, used: &Used, device: &str) {
    host.cluster.ballastctl(1, &["volume", "set", "raw", "--iops", "100", "--throughput", "16"]);
    // Merged requests would count as one.
    host.run("dmesg -c >/dev/null; echo 2 | tee /sys/block/n*/queue/nomerges 2>/dev/null || true");
    let fio = format!(
        "fio --name=job --thread --filename={device} --direct=1 --ioengine=libaio --iodepth=128 \
         --time_based --output-format=json"
    );
    assert_is_at(100.0, "iops", &host.run(&format!("{fio} --rw=randrw --bs=4k --runtime=10")));
    // Longer than Linux's time-out.
    host.run(&format!("{fio} --rw=write --bs=1m --runtime=35"));

    host.run(&format!("{fio} --rw=randread --bs=4k --iodepth=2 --rate_iops=150 --runtime=600 >/dev/null 2>&1 & echo $! >/tmp/fio.pid"));
    until_true("a host at its limit", 60, || {
        host.cluster.ballastctl(1, &["volume", "show", "raw"]).contains("Held back")
    });
    assert_eq!(host.expand(used, 48, device), 48 * MIB);
    host.run("pid=$(cat /tmp/fio.pid); kill -INT $pid; while [ -e /proc/$pid/exe ]; do usleep 50000; done");
    assert_eq!(host.run("dmesg | grep -iE 'time.?out|timed out|error|reset|stuck' || true"), "");
}

#[test]
fn nbd_with_a_full_queue_at_the_floor_has_no_time_out_and_grows() {
    with_device("vm-limits-nbd", false, at_the_floor);
}

#[test]
fn nvme_with_a_full_queue_at_the_floor_has_no_time_out_and_grows() {
    with_device("vm-limits-nvme", true, at_the_floor);
}

#[test]
fn devices_report_missing_paths_missing_servers_and_the_end_of_their_lease() {
    for has_nvme in [false, true] {
        with_device("vm-health", has_nvme, |host, used, device| {
            await_on_host(host, used, "", "");
            host.cluster.kill(3);
            if has_nvme {
                await_on_host(host, used, "Degraded PathMissing", "StorageDegraded");
            }
            (1..=2).for_each(|id| host.cluster.kill(id));
            await_on_host(host, used, "Inaccessible NoServer", "StorageUnreachable");
            (1..=3).for_each(|id| host.cluster.start_node(id));
            (1..=3).for_each(|id| host.cluster.wait_node(id));
            await_on_host(host, used, "", "");
            host.release(used).expect("its lease is taken away");
            host.run(&format!("dd if=/dev/zero of={device} bs=4k count=1 oflag=direct || true"));
            await_on_host(host, used, "Inaccessible LeaseEnded", "");
        });
    }
}
