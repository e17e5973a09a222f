"""What one request costs each node, and where it waits: `benches/run.sh --counts`.

Counts come from the kernel (`perf stat`, which needs root) and from the nodes' metrics. Each work
runs twice, and the second run is counted: the first fills the buffer pools and the caches.
"""

import argparse
import subprocess
import sys
from collections import Counter

import bench
import report
import targets

EVENTS = {"raw_syscalls:sys_enter": "system calls", "context-switches": "task switches",
          "page-faults": "page faults", "task-clock": "CPU us"}
METRICS = {"ballast_heap_allocations_total": "heap allocations",
           "ballast_buffers_allocated_total": "new buffers",
           "ballast_log_writes_total": "log writes"}
# Node 1 serves and leads; node 2 stands for the followers.
ROLES = ["leader", "follower"]


def counters(node: dict) -> Counter[str]:
    totals: Counter[str] = Counter()
    for series, value in targets.Ours.metrics(node):
        totals[series.partition("{")[0]] += int(value)
    return totals


def kernel_counts(perf: subprocess.Popen[str]) -> dict[str, float]:
    """Ends a `perf stat` that runs until its input is closed."""
    rows = (line.split(",") for line in perf.communicate("")[1].splitlines())
    found = {row[2]: float(row[0]) * (1000 if row[1] == "msec" else 1)
             for row in rows if len(row) > 2 and row[2] in EVENTS and row[0][:1].isdigit()}
    return {title: found.get(event, 0) for event, title in EVENTS.items()}


def count(target: targets.Ours, work: str, options: argparse.Namespace) -> list[str]:
    """Prints a row for each role, and returns a line for each step."""
    fio = [*bench.WORKS[work][0], "--time_based", f"--runtime={options.seconds}", "--norandommap",
           "--randrepeat=0", *target.fio_jobs()]
    bench.fio(fio)
    nodes = target.nodes()[:len(ROLES)]
    before, stages = [counters(node) for node in nodes], target.stage_totals()
    perfs = [subprocess.Popen(["perf", "stat", "-x,", "-e", ",".join(EVENTS), "-p", str(it["pid"]),
                               "--", "cat"], stdin=subprocess.PIPE, stderr=subprocess.PIPE,
                              text=True) for it in nodes]
    job, _ = bench.fio(fio)
    side = job["write"] if job["write"]["total_ios"] else job["read"]
    for role, node, old, perf in zip(ROLES, nodes, before, perfs, strict=True):
        found, new = kernel_counts(perf), counters(node)
        found |= {title: new[name] - old[name] for name, title in METRICS.items()}
        cells = " | ".join(f"{value / side['total_ios']:.2f}" for value in found.values())
        if role == ROLES[0] or side is job["write"]:
            print(f"| {report.TITLES[work]} | {role} | {side['iops']:,.0f} | {cells} |")
    steps = bench.split_between(stages, target.stage_totals())
    return [f"| {report.TITLES[work]} | {step} | {it['us']:,.0f} | {it['times']:,} |"
            for step, it in sorted(steps.items())]


def main() -> None:
    options = bench.arguments_from([word for word in sys.argv[1:] if word != "--counts"])
    target, steps = targets.Ours("ours", options), []
    titles = [*EVENTS.values(), *METRICS.values()]
    try:
        target.start()
        bench.fill(target)
        print(f"| work | node | IOPS | {' | '.join(titles)} |\n|---|---|--:|{'--:|' * len(titles)}")
        for work in options.works.split(","):
            steps += count(target, work, options)
    finally:
        target.stop()
    print("\n| work | node, step | mean us | times |\n|---|---|--:|--:|", *steps, sep="\n")


if __name__ == "__main__":
    main()
