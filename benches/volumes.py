"""What many volumes cost: `benches/run.sh --many 2000`.

Creates them with `ballastctl`: the first and the last hundred one by one and timed, the others
several at once. Both hundreds begin with all volumes asleep. Then kills all nodes and waits until
every volume has its leader and all its replicas again. Fails if that takes ten minutes, or if the
last hundred take over 1.5 times as long as the first.
"""

import argparse
import json
import os
import signal
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import bench
import targets

SAMPLE = 100
AT_ONCE = 8
RATIO_MAX = 1.5


def resident_kib(target: targets.Ours) -> float:
    return max(bench.resident_mib(pid) for pid in target.pids().values()) * 1024


def create_one(target: targets.Ours, number: int) -> float:
    """How long it took, in ms."""
    begun = time.monotonic()
    target.ctl("volume", "create", f"many-{number}", "--size", "64MiB", "--wait")
    if (number + 1) % 1000 == 0:
        print(f"{number + 1} created", file=sys.stderr)
    return (time.monotonic() - begun) * 1000


def create(target: targets.Ours, count: int) -> tuple[float, float]:
    """The median times of the first and of the last volumes, in ms."""
    last_from = max(count - SAMPLE, SAMPLE)
    time.sleep(bench.ASLEEP_AFTER)
    first = [create_one(target, number) for number in range(SAMPLE)]
    with ThreadPoolExecutor(AT_ONCE) as threads:
        list(threads.map(lambda number: create_one(target, number), range(SAMPLE, last_from)))
    time.sleep(bench.ASLEEP_AFTER)
    last = [create_one(target, number) for number in range(last_from, count)]
    return statistics.median(first), statistics.median(last or first)


def are_healthy(target: targets.Ours, count: int) -> bool:
    time.sleep(0.4)  # A list asks every node about every replica.
    try:
        volumes = json.loads(target.ctl("volume", "list", "-o", "json"))["volumes"]
    except RuntimeError:
        return False
    return sum(volume["health"] == "ok" for volume in volumes) > count


def restart(target: targets.Ours, count: int) -> float:
    """Seconds from the start of the killed nodes until all volumes are served."""
    pids = list(target.pids().values())
    for pid in pids:
        os.kill(pid, signal.SIGKILL)
    target.halt()
    begun = time.monotonic()
    target.launch()
    targets.wait_for("all volumes", 600, lambda: are_healthy(target, count))
    return time.monotonic() - begun


def main() -> None:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--many", type=int, required=True)
    own, rest = parser.parse_known_args(sys.argv[1:])
    options = bench.arguments_from(["--pools", "fresh", *rest])
    target, count = targets.Ours("ours", options), own.many
    try:
        target.start()
        before = resident_kib(target)
        first, last = create(target, count)
        time.sleep(bench.ASLEEP_AFTER)
        kib = (resident_kib(target) - before) / count
        idle = max(bench.idle(target, 5).values())
        seconds = restart(target, count)
        kib_after = (resident_kib(target) - before) / count
    finally:
        target.stop()
    print(f"| {count:,} volumes | measured |\n|---|--:|",
          f"| creating one of the first hundred | {first:.1f} ms |",
          f"| creating one of the last hundred | {last:.1f} ms, {last / first:.2f} x |",
          f"| memory of the fullest node, per volume | {kib:.0f} KiB |",
          f"| the same after the restart | {kib_after:.0f} KiB |",
          f"| idle, the busiest node | {idle:.1f}% of a core |",
          f"| all served after a restart of all nodes | {seconds:.1f} s |", sep="\n")
    if last > first * RATIO_MAX:
        sys.exit(f"creating takes over {RATIO_MAX} times as long in the end")


if __name__ == "__main__":
    main()
