"""Backup jobs on three nodes, with a directory: `benches/run.sh --backup-jobs`.

Each round reads a snapshot with `nbdcopy`, backs the volume up whole and with 1% changed, restores
it, and runs a host alone and during two backups: in the second, the worker gets only idle CPU time.
Further rounds have the repository in memory, as if it were elsewhere, and a `rate`. Figures are
medians of the rounds. Fails if a restored volume differs.
"""

import argparse
import contextlib
import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

TARGET = Path(__file__).resolve().parent.parent / "target"
RATE_MIB = 16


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

    def fio(self, *options: str) -> dict:
        printed = run("fio", "--name=db", "--ioengine=nbd", f"--uri={self.node['nbd']}/db",
                      "--refill_buffers", "--randrepeat=0", "--output-format=json", *options)
        return json.loads(printed[printed.index("{"):])["jobs"][0]

    def p99(self) -> float:
        job = self.fio("--rw=randwrite", "--bs=4k", "--rate_iops=300", "--runtime=3")
        return job["write"]["clat_ns"]["percentile"]["99.000000"]

    def p99_in_backup(self, policy: int) -> float:
        """In the first seconds of a first backup, with this scheduling policy for the worker."""
        self.schedule_worker(policy)
        job = json.loads(self.ctl("backup create --volume db"))["job"]["number"]
        during = self.p99()
        self.schedule_worker(os.SCHED_OTHER)
        self.ctl(f"job wait {job}")
        self.ctl("backup delete local/db@all --now")
        return during

    def schedule_worker(self, policy: int) -> None:
        for thread in (self.worker / "task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setscheduler(int(thread.name), policy, os.sched_param(0))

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
    site.fio("--rw=randwrite", "--bs=8k", "--iodepth=8", f"--io_size={site.mib * 1024 // 100}k")
    changed, _ = site.measure(lambda: site.ctl(back_up))
    again = "volume create db2 --from-backup local/db@latest --wait"
    restore = site.measure(lambda: site.ctl(again))
    if site.sum_of("db") != site.sum_of("db2"):
        raise RuntimeError("the restored volume differs")
    site.ctl("volume delete db2 --yes")
    site.ctl("backup delete local/db@all --now")
    alone = site.p99()
    during, idle = map(site.p99_in_backup, [os.SCHED_OTHER, os.SCHED_IDLE])
    return {
        "first backup, MiB/s": site.mib / first[0],
        "first backup, to `nbdcopy`": copy / first[0],
        "first backup, MiB for a CPU second of the worker": site.mib / first[1],
        "backup with 1% changed, seconds": changed,
        "restore, MiB/s": site.mib / restore[0],
        "restore, MiB for a CPU second of the worker": site.mib / restore[1],
        "backup of an unchanged 1 TiB, seconds":
            site.measure(lambda: site.ctl("backup create --volume large --wait"))[0],
        "a host's p99 alone, ms": alone / 1e6,
        "a host's p99 in the 3 s after a first backup begins, to that alone": during / alone,
        "the same with the worker at idle priority": idle / alone,
        "the worker's memory at most, MiB": site.peak_mib(),
    }


def gentle_round(site: Site) -> dict[str, float]:
    alone = site.p99()
    job = json.loads(site.ctl("backup create --volume db --new-series"))["job"]["number"]
    during = site.p99()
    site.ctl(f"job cancel {job}")
    return {f"the same at {RATE_MIB} MiB/s, to a store elsewhere": during / alone}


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
        data = Path(folder) / "data"
        words = [asked.programs / "ballastd", "dev", "--data", data, "--volume", "large=1TiB",
                 "--volume", f"db={asked.size_mib}MiB", "--pool-size", f"{6 * asked.size_mib}MiB"]
        with subprocess.Popen(words, stdout=subprocess.DEVNULL) as dev:
            try:
                site = Site(asked.programs, data, dev, asked.size_mib)
                site.fio("--rw=write", "--bs=1m", "--iodepth=4")
                spread = [word for gib in range(1024) for word in ("-c", f"write {gib}G 4k")]
                run("qemu-io", "-f", "raw", f"{site.node['nbd']}/large", *spread)
                site.ctl("backup create --volume large --wait")
                rounds = [one_round(site) for _ in range(asked.rounds)]
            finally:
                dev.terminate()
        (data / "backups").symlink_to(shutil.move(data / "backups", memory))
        (data / "backup.log").unlink()
        with (data / "backup.toml").open("a") as config:
            config.write(f'rate = "{RATE_MIB}MiB"\n')
        with subprocess.Popen(words, stdout=subprocess.DEVNULL) as dev:
            try:
                site = Site(asked.programs, data, dev, asked.size_mib)
                rounds = [it | gentle_round(site) for it in rounds]
            finally:
                dev.terminate()
    print("| | |\n|---|--:|")
    for name in rounds[0]:
        print(f"| {name} | {statistics.median(it[name] for it in rounds):.3g} |")


if __name__ == "__main__":
    main()
