"""PostgreSQL with its default settings, and pgbench against it. A server is known by its folder."""

import contextlib
import json
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import targets

USER = "postgres"
# A million accounts in 150 MB: more than the server's own cache.
SCALE = 10


def as_user(program: str, *words: str) -> str:
    newest = max(Path("/usr/lib/postgresql").glob(f"*/bin/{program}"))
    return targets.run(["setpriv", f"--reuid={USER}", f"--regid={USER}", "--init-groups", "--",
                        "env", "--chdir=/", str(newest), *words])


@contextlib.contextmanager
def folder(parent: Path) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir=parent) as name:
        yield Path(name)


@contextlib.contextmanager
def mounted(cluster: targets.Ours, volume: str) -> Iterator[Path]:
    """A new ext4 file system on the volume."""
    with contextlib.ExitStack() as stack:
        place = stack.enter_context(folder(cluster.arguments.work_dir))
        # Apart from what this host has mapped for itself.
        state = f"--state-dir={cluster.folder / 'maps'}"
        mapped = cluster.ctl("volume", "map", volume, state, "-o", "json")
        stack.callback(cluster.ctl, "volume", "unmap", volume, state)
        device = json.loads(mapped)["mapping"]["device"]
        targets.run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", device])
        targets.run(["mount", device, str(place)])
        stack.callback(targets.run, ["umount", str(place)])
        yield place


@contextlib.contextmanager
def running(home: Path) -> Iterator[Path]:
    """A server with pgbench's tables. It listens only on a socket in `home`."""
    shutil.chown(home, USER, USER)
    data = f"--pgdata={home / 'data'}"
    as_user("initdb", data, "--auth=trust")
    as_user("pg_ctl", "start", data, f"--log={home / 'log'}",
            f"--options=-k {home} -c listen_addresses=")
    try:
        as_user("pgbench", f"--host={home}", "--initialize", f"--scale={SCALE}")
        yield home
    finally:
        as_user("pg_ctl", "stop", data, "--mode=immediate")


def transactions(home: Path, clients: int, seconds: int) -> float:
    """For each second."""
    said = as_user("pgbench", f"--host={home}", f"--client={clients}", f"--time={seconds}")
    return float(re.findall(r"^tps = ([\d.]+)", said, re.MULTILINE)[0])
