"""A standby in a second cluster, with a schedule of one minute: `benches/run.sh --standby`.

Watches the age of its data for some minutes, promotes it by force, writes at both sites, and fails
back. Fails if the data gets two minutes old, the promotion takes 5 s, or the way back moves three
times what has changed.
"""

import argparse
import contextlib
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from backup_jobs import TARGET, run
from targets import wait_for

SIZE_MIB = 256
CHANGED_MIB = 4
WATCH_SECONDS = 200
# In the order of the table.
MOST = {"age of its data at most, s": 120, "promotion, s": 5, "moved back, to what has changed": 3}


class Site:
    def __init__(self, programs: Path, data: Path) -> None:
        self.programs = programs
        self.node = json.loads((data / "dev.json").read_text())["nodes"][0]

    def ctl(self, line: str, *more: str) -> dict:
        words = ["--endpoint", self.node["grpc"], "-o", "json", *line.split(), *more]
        return json.loads(run(self.programs / "ballastctl", *words))

    def write(self, pattern: str, block: str, mib: int) -> None:
        run("fio", "--name=db", "--ioengine=nbd", f"--uri={self.node['nbd']}/db", "--randrepeat=0",
            "--refill_buffers", f"--rw={pattern}", f"--bs={block}", f"--io_size={mib}m")

    def data_ms(self) -> int:
        return self.ctl("volume show db")["volume"]["backups"]["standby"]["time_ms"] or 0

    def copied(self, kind: str) -> int:
        return sum(it["copied_bytes"] for it in self.ctl("job list")["jobs"] if it["kind"] == kind)


@contextlib.contextmanager
def running(words: list[str | Path], log: Path) -> Iterator[None]:
    with log.open("w") as file, subprocess.Popen(words, stdout=file, stderr=file) as process:
        try:
            yield
        finally:
            process.terminate()


def measure(first: Site, second: Site) -> list[float]:
    first.write("write", "1m", SIZE_MIB)
    first.ctl("schedule create often --to local --keep last=9 --volume db --cron", "* * * * *")
    first.ctl("backup create --volume db --wait")
    second.ctl("volume create db --standby-of local/db --wait")
    oldest, end = 0.0, time.monotonic() + WATCH_SECONDS
    while time.monotonic() < end:
        oldest = max(oldest, time.time() - second.data_ms() / 1000)
        time.sleep(0.5)
    first.ctl("schedule delete often")
    first.write("randwrite", "8k", CHANGED_MIB)
    begun = time.monotonic()
    second.ctl("volume promote db --force")
    promotion = time.monotonic() - begun
    second.write("randwrite", "8k", CHANGED_MIB)
    written_ms = time.time() * 1000
    second.ctl("backup create --volume db --wait")
    first.ctl("volume follow db local/db")
    wait_for("the way back", 120, lambda: first.copied("follow") and first.data_ms() >= written_ms)
    first.ctl(f"job wait {first.ctl('job list')['jobs'][-1]['number']}")
    moved = second.copied("backup") + first.copied("follow")
    return [oldest, promotion, moved / (2 * CHANGED_MIB << 20)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--standby", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--programs", type=Path, default=TARGET / "release")
    programs = parser.parse_args().programs
    with contextlib.ExitStack() as stack:
        folder, sites = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=TARGET))), []
        for name, more in [("first", f"--volume=db={SIZE_MIB}MiB"), ("second", "--no-backups")]:
            log, data = folder / f"{name}.log", folder / name
            dev = [programs / "ballastd", "dev", "--data", data, "--pool-size", "1GiB", more]
            stack.enter_context(running(dev, log))
            wait_for(name, 60, lambda log=log: "keeps its data" in log.read_text())
            sites.append(Site(programs, data))
        worker = [programs / "ballast-backup", "run", "--config", folder / "first/backup.toml"]
        stack.enter_context(running([*worker, "--cluster", sites[1].node["grpc"]], folder / "log"))
        wait_for("the workers", 60,
                 lambda: all(it.ctl("backup repositories")["repositories"] for it in sites))
        found = dict(zip(MOST, measure(*sites), strict=True))
    print("| | |\n|---|--:|", *(f"| {name} | {it:.3g} |" for name, it in found.items()), sep="\n")
    if missed := [name for name, it in found.items() if it >= MOST[name]]:
        sys.exit(f"too much: {'; '.join(missed)}")


if __name__ == "__main__":
    main()
