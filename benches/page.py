"""What the page of `ballastctl ui` costs with many volumes: `benches/run.sh --page 10000`.

A page is a client that asks for one view each second, as the browser's script does. For each view
the nodes rest, the view is opened, which takes a survey, and it stays open. Its cost is that of the
survey, spread over the pause until the next, and what it adds between surveys. Those are measured
apart, because the nodes' own look at their status would drown a single sum. Fails if a view takes
a second to open, or if the median cost is 2% of a core.
"""

import argparse
import http.cookiejar
import re
import statistics
import sys
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import bench
import targets

VIEWS = ["overview", "nodes", "volumes?sort=Used", "volume?id=many-7", "backups"]
OPEN_MS_MAX = 1000
PERCENT_MAX = 2.0
# The page's pause between two surveys, for each volume.
SURVEY_SECONDS = 0.01
WINDOWS = 3
# It goes on asking for 5 s after the last request.
FALLS_ASLEEP_SECONDS = 7


class Page:
    def __init__(self, target: targets.Ours) -> None:
        program = str(target.arguments.binaries / "ballastctl")
        target.spawn("ui", [program, "ui", "--endpoint", target.nodes()[0]["grpc"]])
        log, pattern = target.folder / "ui.log", r"(http://\S+)\?token=\w+\n"
        targets.wait_for("the link", 60, lambda: re.search(pattern, log.read_text()))
        link = next(re.finditer(pattern, log.read_text()))
        cookies = urllib.request.HTTPCookieProcessor(http.cookiejar.CookieJar())
        self.opener = urllib.request.build_opener(cookies, urllib.request.ProxyHandler({}))
        self.root = link[1]
        self.opener.open(link[0].strip()).close()

    def open(self, view: str) -> float:
        """How long it took, in seconds."""
        begun = time.monotonic()
        with self.opener.open(self.root + view) as answer:
            if "Asking the cluster" in answer.read().decode():
                raise RuntimeError(f"{view} is not complete")
        return time.monotonic() - begun

    def keep_open(self, view: str, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            time.sleep(1)
            self.open(view)


def spent(target: targets.Ours, work: Callable[[], object]) -> tuple[float, float]:
    """The seconds that it takes, and the nodes' CPU seconds meanwhile."""
    # Linux's number for the CPU clock of a process. /proc counts only in steps of 10 ms.
    clocks = [~pid << 3 | 2 for pid in target.pids().values()]
    begun, before = time.monotonic(), sum(map(time.clock_gettime, clocks))
    work()
    return time.monotonic() - begun, sum(map(time.clock_gettime, clocks)) - before


def percent(target: targets.Ours, work: Callable[[], object]) -> float:
    windows = [spent(target, work) for _ in range(WINDOWS)]
    return statistics.median(100 * cpu / seconds for seconds, cpu in windows)


def one_round(target: targets.Ours, page: Page, view: str, pause: float) -> list[float]:
    """In the order of the table. A round takes a little longer than the pause."""
    window = pause / WINDOWS / 2
    time.sleep(FALLS_ASLEEP_SECONDS)
    at_rest = percent(target, lambda: time.sleep(window))
    first, survey = spent(target, lambda: page.open(view))
    between = percent(target, lambda: page.keep_open(view, window)) - at_rest
    survey -= first * at_rest / 100
    return [first * 1000, page.open(view) * 1000, at_rest, between + 100 * survey / pause]


def main() -> None:
    parser = argparse.ArgumentParser(add_help=False)
    parser.add_argument("--page", type=int, required=True)
    own, rest = parser.parse_known_args(sys.argv[1:])
    defaults = ["--pools", "fresh", "--pools-per-node", "3", "--size-mib", "512"]
    target, rounds = targets.Ours("ours", bench.arguments_from([*defaults, *rest])), {}
    try:
        target.start()
        create = ["volume", "create", "--size", "64MiB", "--wait"]
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(lambda nth: target.ctl(*create, f"many-{nth}"), range(own.page)))
        page, pause = Page(target), max(own.page * SURVEY_SECONDS, 30)
        time.sleep(pause / 2)
        for view in VIEWS:
            rounds[view] = one_round(target, page, view, pause)
            print(view, rounds[view], file=sys.stderr)
    finally:
        target.stop()
    print(f"| {own.page:,} volumes | opens after a rest, ms | again, ms "
          "| nodes at rest, % of a core | more with the page |\n|---|--:|--:|--:|--:|")
    for view, (first, again, at_rest, more) in rounds.items():
        print(f"| {view} | {first:.0f} | {again:.0f} | {at_rest:.1f} | {more:.1f} |")
    if max(it[0] for it in rounds.values()) >= OPEN_MS_MAX:
        sys.exit(f"a view takes {OPEN_MS_MAX} ms or more to open")
    if statistics.median(it[3] for it in rounds.values()) >= PERCENT_MAX:
        sys.exit(f"an open page costs {PERCENT_MAX}% of a core or more")


if __name__ == "__main__":
    main()
