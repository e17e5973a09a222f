"""Backup jobs on three nodes, with a directory: `benches/run.sh --backup-jobs`.

Each round reads a snapshot with `nbdcopy`, backs the volume up whole and with 1% changed, and
restores it. Further rounds run a host alone and during a whole first backup: with the repository on
the pools' disk, then in memory as if it were elsewhere, and then with `give_way = "off"` too.
Figures are medians of the rounds. Fails if a restored volume differs.
"""

import argparse
import contextlib
import json
import os
import shutil
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

TARGET = Path(__file__).resolve().parent.parent / "target"
# Two packs, so that a host meets their writes as often as in a large backup.
BUSY_MIB = 128
ALONE_SECONDS = 10
HOST = ("--rw=randwrite", "--bs=4k", "--rate_iops=300", "--time_based", "--runtime=3600")


def run(*words: str | Path) -> str:
    return subprocess.run(words, check=True, capture_output=True, text=True).stdout


class Site:
    """A development cluster with the volume `db`, and its worker."""

    def __init__(self, programs: Path, data: Path, dev: subprocess.Popen[bytes], mib: int) -> None:
        self.programs, self.mib = programs, mib
        while "local: in use" not in self.log(data):
            if dev.poll() is not None:
                raise RuntimeError("ballastd dev has ended")
            time.sleep(0.2)
        self.node = json.loads((data / "dev.json").read_text())["nodes"][0]
        self.worker = Path("/proc", run("pgrep", "-P", str(dev.pid), "ballast-backup").strip())

    @staticmethod
    def log(data: Path) -> str:
        path = data / "backup.log"
        return path.read_text() if path.exists() else ""

    def ctl(self, line: str) -> str:
        return run(self.programs / "ballastctl", "--endpoint", self.node["grpc"], "-o", "json",
                   *line.split())

    def fio(self, volume: str, *options: str) -> list[str]:
        return ["fio", "--name=db", "--ioengine=nbd", f"--uri={self.node['nbd']}/{volume}",
                "--refill_buffers", "--randrepeat=0", "--output-format=json", *options]

    def p99_during(self, work: Callable[[], object]) -> tuple[float, float]:
        """A host's p99 in ms, and the seconds of the work."""
        with subprocess.Popen(self.fio("busy", *HOST), stdout=subprocess.PIPE, text=True) as host:
            try:
                # fio takes a moment to start, and a backup must find it at work.
                time.sleep(0.5)
                seconds, _ = self.measure(work)
            finally:
                host.send_signal(signal.SIGINT)
            printed = host.communicate()[0]
        job = json.loads(printed[printed.index("{"):])["jobs"][0]
        return job["write"]["clat_ns"]["percentile"]["99.000000"] / 1e6, seconds

    def sum_of(self, volume: str) -> str:
        line = f"nbdcopy {self.node['nbd']}/{volume}@ro - | cksum"
        return run("bash", "-o", "pipefail", "-c", line)

    def cpu_seconds(self) -> float:
        fields = (self.worker / "stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self) -> float:
        return int((self.worker / "status").read_text().split("VmHWM:")[1].split()[0]) / 1024

    def measure(self, work: Callable[[], object]) -> tuple[float, float]:
        """Its seconds, and the worker's CPU seconds."""
        start, cpu = time.monotonic(), self.cpu_seconds()
        work()
        return time.monotonic() - start, self.cpu_seconds() - cpu


def one_round(site: Site) -> dict[str, float]:
    back_up = "backup create --volume db --wait"
    site.ctl("snapshot create now --volume db")
    snapshot = f"{site.node['nbd']}/db@ro,snapshot=now"
    copy, _ = site.measure(lambda: run("nbdcopy", snapshot, "null:"))
    site.ctl("snapshot delete now --yes")
    first = site.measure(lambda: site.ctl(f"{back_up} --new-series"))
    run(*site.fio("db", "--rw=randwrite", "--bs=8k", "--iodepth=8",
                  f"--io_size={site.mib * 1024 // 100}k"))
    changed, _ = site.measure(lambda: site.ctl(back_up))
    again = "volume create db2 --from-backup local/db@latest --wait"
    restore = site.measure(lambda: site.ctl(again))
    if site.sum_of("db") != site.sum_of("db2"):
        raise RuntimeError("the restored volume differs")
    site.ctl("volume delete db2 --yes")
    site.ctl("backup delete local/db@all --now")
    return {
        "first backup, MiB/s": site.mib / first[0],
        "first backup, to `nbdcopy`": copy / first[0],
        "first backup, MiB for a CPU second of the worker": site.mib / first[1],
        "backup with 1% changed, seconds": changed,
        "restore, MiB/s": site.mib / restore[0],
        "restore, MiB for a CPU second of the worker": site.mib / restore[1],
        "backup of an unchanged 1 TiB, seconds":
            site.measure(lambda: site.ctl("backup create --volume large --wait"))[0],
        "the worker's memory at most, MiB": site.peak_mib(),
    }


def host_round(site: Site, case: str) -> dict[str, float]:
    alone, _ = site.p99_during(lambda: time.sleep(ALONE_SECONDS))
    during, seconds = site.p99_during(lambda: site.ctl("backup create --volume busy --wait"))
    site.ctl("backup delete local/busy@all --now")
    return {
        f"{case}: a host's p99 alone, ms": alone,
        f"{case}: its p99 during a first backup, to that alone": during / alone,
        f"{case}: that backup, MiB/s": BUSY_MIB / seconds,
    }


@contextlib.contextmanager
def started(programs: Path, data: Path, mib: int) -> Iterator[Site]:
    (data / "backup.log").unlink(missing_ok=True)
    words = [str(programs / "ballastd"), "dev", "--data", str(data), "--volume", "large=1TiB",
             "--volume", f"db={mib}MiB", "--volume", f"busy={BUSY_MIB}MiB",
             "--pool-size", f"{6 * mib}MiB"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as dev:
        try:
            yield Site(programs, data, dev, mib)
        finally:
            dev.terminate()


def show(rounds: list[dict[str, float]]) -> None:
    for name in rounds[0]:
        values = [it[name] for it in rounds]
        spread = f"{min(values):.3g} to {max(values):.3g}"
        print(f"| {name} | {statistics.median(values):.3g} | {spread} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--backup-jobs", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--programs", type=Path, default=TARGET / "release")
    parser.add_argument("--work-dir", type=Path, default=TARGET)
    parser.add_argument("--size-mib", type=int, default=512)
    parser.add_argument("--rounds", type=int, default=3)
    asked = parser.parse_args()
    with (tempfile.TemporaryDirectory(dir=asked.work_dir.resolve()) as folder,
          tempfile.TemporaryDirectory(dir="/dev/shm") as memory):
        data, rounds = Path(folder) / "data", range(asked.rounds)
        print("| | median | rounds |\n|---|--:|--:|")
        with started(asked.programs, data, asked.size_mib) as site:
            for volume in ("db", "busy"):
                run(*site.fio(volume, "--rw=write", "--bs=1m", "--iodepth=4"))
            spread = [word for gib in range(1024) for word in ("-c", f"write {gib}G 4k")]
            run("qemu-io", "-f", "raw", f"{site.node['nbd']}/large", *spread)
            site.ctl("backup create --volume large --wait")
            show([one_round(site) for _ in rounds])
            show([host_round(site, "on the pools' disk") for _ in rounds])
        (data / "backups").symlink_to(shutil.move(data / "backups", memory))
        with started(asked.programs, data, asked.size_mib) as site:
            show([host_round(site, "elsewhere") for _ in rounds])
        with (data / "backup.toml").open("a") as config:
            config.write('give_way = "off"\n')
        with started(asked.programs, data, asked.size_mib) as site:
            show([host_round(site, "without giving way") for _ in rounds])


if __name__ == "__main__":
    main()
