"""What idle nodes cost: `python3 benches/nodes.py --nodes 30`.

Starts that many nodes with one volume, lets it go to sleep, and measures each node's CPU time.
"""

import argparse
import json
import statistics
import subprocess
import tempfile
import time
from pathlib import Path

import bench
import targets
from compare import cpu_ns

SECONDS = 20


def described(data: Path) -> dict:
    file = data / "dev.json"
    return json.loads(file.read_text()) if file.exists() else {}


def measure(binaries: Path, data: Path) -> None:
    targets.wait_for("the cluster", 300, lambda: bool(described(data).get("volumes")))
    time.sleep(bench.ASLEEP_AFTER)
    nodes = described(data)["nodes"]
    status = [str(binaries / "ballastctl"), "--endpoint", nodes[0]["grpc"], "status", "--exit-code"]
    leader = json.loads(targets.run([*status, "-o", "json"]))["leader_node"]
    before = {it["id"]: cpu_ns(it["pid"]) for it in nodes}
    time.sleep(SECONDS)
    used = {it["id"]: (cpu_ns(it["pid"]) - before[it["id"]]) / 1e9 / SECONDS for it in nodes}
    print(f"{len(nodes)} nodes, of a core: the cluster group's leader {used[leader]:.1%},",
          f"the median node {statistics.median(used.values()):.1%}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, required=True)
    parser.add_argument("--binaries", type=Path, default=Path("target/release"))
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(dir="/var/tmp") as data:
        command = [options.binaries / "ballastd", "dev", "--data", data, "--pool-size", "128MiB",
                   "--nodes", str(options.nodes), "--volume", "idle=16MiB"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as cluster:
            try:
                measure(options.binaries, Path(data))
            finally:
                cluster.terminate()


if __name__ == "__main__":
    main()
