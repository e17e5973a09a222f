"""How fast small volumes leave a node: `benches/run.sh --drain-many 1000 --earlier DIR`.

Four nodes, and that many volumes with a replica on the third. Times a drain of that node with the
programs in DIR, and then with this tree's. Fails unless this tree's are ten times as fast.
"""

import argparse
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import bench
import targets
from drain import Four

AT_ONCE = 8
RATIO_MIN = 10
DRAINED = 3


def is_empty(target: Four) -> bool:
    time.sleep(0.5)
    pools = json.loads(target.ctl("pool", "list", "-o", "json"))["pools"]
    return not any(pool["replicas"] for pool in pools if pool["node"] == DRAINED)


def drain_seconds(options: argparse.Namespace, count: int) -> float:
    target = Four("ours", options)

    def create(number: int) -> None:
        target.ctl("volume", "create", f"small-{number}", "--size", "1MiB", "--prefer", "1,2,3",
                   "--wait")

    try:
        target.start()
        with ThreadPoolExecutor(AT_ONCE) as threads:
            list(threads.map(create, range(count)))
        time.sleep(bench.ASLEEP_AFTER)
        begun = time.monotonic()
        target.ctl("node", "drain", str(DRAINED))
        targets.wait_for("the drain", 60 + 2 * count, lambda: is_empty(target))
        return time.monotonic() - begun
    finally:
        target.stop()


def main() -> None:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--drain-many", type=int, required=True)
    parser.add_argument("--earlier", type=Path, required=True)
    own, rest = parser.parse_known_args(sys.argv[1:])
    words = ["--pools", "fresh", "--size-mib", "16", "--pool-mib", "4096", *rest]
    earlier = drain_seconds(bench.arguments_from([*words, "--binaries", str(own.earlier)]),
                            own.drain_many)
    now = drain_seconds(bench.arguments_from(words), own.drain_many)
    print(f"{own.drain_many:,} volumes leave a node in {now:.1f} s, and in {earlier:.1f} s with",
          f"the earlier programs: {earlier / now:.1f} times as fast")
    if earlier < now * RATIO_MIN:
        sys.exit(f"that is less than {RATIO_MIN} times")


if __name__ == "__main__":
    main()
