"""What a drain costs the hosts: `benches/run.sh --drain`.

Four nodes, and a full volume that a host reads and writes at a fixed rate. Each round measures it
at rest, and from the start to the end of a drain of a node with one of its replicas. Fails if the
median round raises the 99th percentile of reads or writes by half.
"""

import json
import signal
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable

import bench
import targets

RATIO_MAX = 1.5
LOAD = ["--rw=randrw", "--bs=4k", "--iodepth=4", "--rate_iops=500", "--time_based=1",
        "--runtime=600", "--randrepeat=0", "--norandommap=1", "--percentile_list=99"]
SIDES = ("read", "write")
POLL_SECONDS = 2
START_SECONDS = 1


class Four(targets.Ours):
    node_count = 4

    def shown(self) -> dict:
        return json.loads(self.ctl("volume", "show", self.volumes[0], "-o", "json"))

    def p99_us(self, is_over: Callable[[set[int]], bool]) -> dict[str, float]:
        """Of a load that lasts until `is_over` with the nodes that have the volume."""
        words = ["fio", "--output-format=json", "--name=global", *LOAD, *self.fio_jobs()]
        with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as fio:
            try:
                while not is_over({it["node"] for it in self.shown()["replicas"]}):
                    if fio.poll() is not None:
                        raise RuntimeError("the load has ended too early")
                    time.sleep(POLL_SECONDS)
            finally:
                fio.send_signal(signal.SIGINT)
            output, _ = fio.communicate()
        job = json.loads(output[output.find("{"):])["jobs"][0]
        times = {side: job[side]["clat_ns"]["percentile"]["99.000000"] / 1000 for side in SIDES}
        return {**times, "seconds": job["read"]["runtime"] / 1000}

    def at_rest(self) -> dict[str, float]:
        end = time.monotonic() + self.arguments.seconds
        return self.p99_us(lambda _: time.monotonic() >= end)

    def in_drain(self) -> dict[str, float]:
        shown = self.shown()
        node = max({it["node"] for it in shown["replicas"]} - {shown["volume"]["leader_node"]})
        # Without a load, the copy would be over before fio has started.
        start = threading.Timer(START_SECONDS, self.ctl, ["node", "drain", str(node)])
        start.start()
        during = self.p99_us(lambda nodes: node not in nodes)
        self.ctl("node", "uncordon", str(node))
        return during


def main() -> None:
    words = [it for it in sys.argv[1:] if it != "--drain"]
    options = bench.arguments_from(["--size-mib", "96", "--seconds", "20", *words])
    target, rounds = Four("ours", options), []
    try:
        target.start()
        # More than the log keeps, like any volume that has been in use for a while.
        bench.fio(["--rw=write", "--bs=1m", "--iodepth=4", "--io_size=512m", *target.fio_jobs()])
        for _ in range(options.rounds):
            bench.settle(options.quiet)
            rounds.append((target.at_rest(), target.in_drain()))
            print(rounds[-1], file=sys.stderr)
    finally:
        target.stop()
    print("| 99th percentile | at rest, us | in a drain, us | ratio |\n|---|--:|--:|--:|")
    worst = 0.0
    for side in SIDES:
        rest, drain = (statistics.median(it[phase][side] for it in rounds) for phase in (0, 1))
        ratio = statistics.median(during[side] / before[side] for before, during in rounds)
        print(f"| {side}s | {rest:,.0f} | {drain:,.0f} | {ratio:.2f} |")
        worst = max(worst, ratio)
    if worst >= RATIO_MAX:
        sys.exit(f"that is {RATIO_MAX} or more")


if __name__ == "__main__":
    main()
