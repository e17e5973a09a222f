"""Speed and memory of ballast-backup with a directory: `benches/run.sh --backup`.

Each round copies an image with `dd`, imports it into a new repository, imports it again with 1%
changed, and exports it. Figures are medians of the rounds. Fails if an export differs.
"""

import argparse
import os
import random
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

MIB, PAGE = 1 << 20, 8192
TARGET = Path(__file__).resolve().parent.parent / "target"


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float
    peak_mib: float


def measure(*words: str | Path) -> Cost:
    start = time.monotonic()
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as process:
        _, status, usage = os.wait4(process.pid, 0)
        if status != 0:
            raise RuntimeError(f"{words}: {process.communicate()[1].decode()}")
    return Cost(time.monotonic() - start, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def make_image(path: Path, mib: int, sample: Path | None) -> None:
    """Random bytes, or the sample again and again: its copies are too far apart to compress."""
    with path.open("wb") as image:
        while image.tell() < mib * MIB:
            if sample is None:
                image.write(os.urandom(MIB))
            else:
                with sample.open("rb") as source:
                    shutil.copyfileobj(source, image)
        image.truncate(mib * MIB)


def change(path: Path) -> None:
    pages = path.stat().st_size // PAGE
    with path.open("r+b") as image:
        for page in random.sample(range(pages), pages // 100):
            os.pwrite(image.fileno(), os.urandom(PAGE), page * PAGE)
        os.fsync(image.fileno())


def one_round(program: Path, image: Path) -> dict[str, Cost]:
    with tempfile.TemporaryDirectory(dir=image.parent) as name:
        folder = Path(name)
        ours = [str(program), f"--url={folder}/repository", f"--key-file={folder}/key"]
        measure(*ours, "init")
        costs = {"dd": measure("dd", f"if={image}", f"of={folder}/copy", "bs=4M", "conv=fsync")}
        costs["first import"] = measure(*ours, "import", "db", image)
        change(image)
        costs["import with 1% changed"] = measure(*ours, "import", "db", image)
        costs["export"] = measure(*ours, "export", "db@latest", folder / "restored")
        measure("cmp", image, folder / "restored")
        return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--backup", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--program", type=Path, default=TARGET / "release/ballast-backup")
    parser.add_argument("--work-dir", type=Path, default=TARGET)
    parser.add_argument("--size-mib", type=int, default=1024)
    parser.add_argument("--rounds", type=int, default=3)
    asked = parser.parse_args()
    print("| data | work | MiB/s | to `dd` | MiB for a CPU second | memory, MiB |")
    print("|---|---|--:|--:|--:|--:|")
    for data, sample in (("random", None), ("a program", asked.program)):
        with tempfile.TemporaryDirectory(dir=asked.work_dir.resolve()) as folder:
            image = Path(folder) / "image"
            make_image(image, asked.size_mib, sample)
            rounds = [one_round(asked.program, image) for _ in range(asked.rounds)]
        for work in list(rounds[0])[1:]:
            cost = Cost(*map(statistics.median, zip(*(it[work] for it in rounds), strict=True)))
            ratio = statistics.median(it["dd"].seconds / it[work].seconds for it in rounds)
            rates = [asked.size_mib / seconds for seconds in (cost.seconds, cost.cpu_seconds)]
            print(f"| {data} | {work} | {rates[0]:.0f} | {ratio:.2f} | {rates[1]:.0f} "
                  f"| {cost.peak_mib:.0f} |")


if __name__ == "__main__":
    main()
