"""What a drain costs the hosts: `benches/run.sh --drain`.

Four nodes, and a full volume that a host reads and writes at a fixed rate. Each round measures it
at rest, and while a node with one of its replicas is drained. Fails if the median round raises the
99th percentile of reads or writes by half.
"""

import json
import statistics
import sys

import bench
import targets

RATIO_MAX = 1.5
LOAD = ["--rw=randrw", "--bs=4k", "--iodepth=4", "--rate_iops=500", "--time_based=1",
        "--randrepeat=0", "--norandommap=1", "--percentile_list=99"]
SIDES = ("read", "write")


class Four(targets.Ours):
    node_count = 4

    def shown(self) -> dict:
        return json.loads(self.ctl("volume", "show", self.volumes[0], "-o", "json"))

    def p99_us(self) -> dict[str, float]:
        job, _ = bench.fio([*LOAD, f"--runtime={self.arguments.seconds}", *self.fio_jobs()])
        return {side: job[side]["clat_ns"]["percentile"]["99.000000"] / 1000 for side in SIDES}

    def is_moving(self) -> bool:
        return bool(json.loads(self.ctl("plan", "-o", "json"))["moves"])

    def p99_us_in_drain(self) -> dict[str, float]:
        shown = self.shown()
        nodes = {it["node"] for it in shown["replicas"]} - {shown["volume"]["leader_node"]}
        node = str(max(nodes))
        self.ctl("node", "drain", node)
        targets.wait_for("the copy", 30, lambda: len(self.shown()["replicas"]) > 3)
        during = self.p99_us()
        if not self.is_moving():
            raise RuntimeError("the drain has ended too early: raise --size-mib")
        targets.wait_for("the end of the drain", 600, lambda: not self.is_moving())
        self.ctl("node", "uncordon", node)
        return during


def main() -> None:
    words = [it for it in sys.argv[1:] if it != "--drain"]
    options = bench.arguments_from(["--size-mib", "512", "--seconds", "5", *words])
    target, rounds = Four("ours", options), []
    try:
        target.start()
        bench.fio(["--rw=write", "--bs=1m", "--iodepth=4", *target.fio_jobs()])
        for _ in range(options.rounds):
            bench.settle(options.quiet)
            rounds.append((target.p99_us(), target.p99_us_in_drain()))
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
