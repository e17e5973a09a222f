"""What idle nodes cost: `python3 benches/nodes.py --nodes 30`, as root.

Starts that many nodes from one file, each in a network namespace of its own, with a volume each.
Lets those go to sleep, and measures each node's CPU time. Fails if one takes over 5% of a core.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import bench
import targets
from compare import cpu_ns

SECONDS = 20
SHARE_MAX = 0.05
HUB = 254

FILE = """cluster = "0f2b5c3e-7a4d-4c1b-9e56-3d8f0a6b7c21"
insecure = true
join = ["10.0.0.1:7430", "10.0.0.2:7430", "10.0.0.3:7430"]
[[disks]]
directory = "."
size = "128MiB"
format = true
[listen]
grpc = "0.0.0.0:7431"
[memory]
lock = false
"""


def ip(commands: list[str], inside: int | None = None) -> None:
    enter = ["nsenter", "--net", f"--target={inside}"] if inside else []
    subprocess.run([*enter, "ip", "-batch", "-"], input="\n".join(commands) + "\n", text=True,
                   check=True)


def mac(number: int) -> str:
    return f"02:00:00:00:00:{number:02x}"


def start(number: int, count: int, binaries: Path, data: Path) -> subprocess.Popen[bytes]:
    folder = data / f"node-{number}"
    folder.mkdir()
    (folder / "ballastd.toml").write_text(FILE)
    # The shell says when it has its namespace, and waits until that has a network.
    node = subprocess.Popen(
        ["unshare", "--net", "sh", "-c", 'echo; read -r _; exec "$@" >log 2>&1', "-",
         binaries / "ballastd", "run", "--config", "ballastd.toml", "--name", folder.name],
        cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert node.stdin and node.stdout
    node.stdout.readline()
    ip([f"link add to{number} type veth peer name eth0 address {mac(number)} netns {node.pid}",
        f"link set to{number} master hub up"])
    # All namespaces share one table of learnt neighbours, which about 32 nodes would overflow.
    others = (it for it in range(1, count + 1) if it != number)
    ip(["link set lo up", f"address add 10.0.0.{number}/24 dev eth0", "link set eth0 up",
        *(f"neighbour add 10.0.0.{it} lladdr {mac(it)} dev eth0" for it in others)], node.pid)
    node.stdin.write(b"\n")
    node.stdin.flush()
    return node


def measure(binaries: Path, pids: list[int]) -> list[float]:
    """Each node's share of a core."""
    def ctl(*words: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([binaries / "ballastctl", "--endpoint", "10.0.0.1", *words],
                              capture_output=True, text=True, check=False)

    def is_well() -> bool:
        time.sleep(1)
        status = ctl("status", "--exit-code")
        return status.returncode == 0 and f"{len(pids)} of {len(pids)} ok" in status.stdout

    targets.wait_for("the first node", 60, lambda: "cluster create" in ctl("status").stderr)
    ctl("cluster", "create").check_returncode()
    targets.wait_for("all nodes", 300, is_well)
    for number in range(len(pids)):
        ctl("volume", "create", f"idle-{number}", "--size", "16MiB", "--wait").check_returncode()
    time.sleep(bench.ASLEEP_AFTER)
    before = [cpu_ns(pid) for pid in pids]
    time.sleep(SECONDS)
    used = [(cpu_ns(pid) - then) / 1e9 / SECONDS for pid, then in zip(pids, before, strict=True)]
    targets.wait_for("a healthy cluster", 10, is_well)
    return used


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, required=True, choices=range(3, 101), metavar="3..100")
    parser.add_argument("--binaries", type=Path, default=Path("target/release"))
    parser.add_argument("--in-hub", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not options.in_hub:
        os.execvp("unshare", ["unshare", "--net", sys.executable, *sys.argv, "--in-hub"])
    ip(["link set lo up", f"link add hub address {mac(HUB)} type bridge",
        f"address add 10.0.0.{HUB}/24 dev hub", "link set hub up"])
    binaries, pids = options.binaries.resolve(), []
    with ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        for number in range(1, options.nodes + 1):
            node = stack.enter_context(start(number, options.nodes, binaries, data))
            stack.callback(node.kill)
            pids.append(node.pid)
        used = measure(binaries, pids)
    print(f"{options.nodes} nodes, of a core: the median node {statistics.median(used):.1%},",
          f"the busiest {max(used):.1%}")
    if max(used) > SHARE_MAX:
        sys.exit(f"that is over {SHARE_MAX:.0%}")


if __name__ == "__main__":
    main()
