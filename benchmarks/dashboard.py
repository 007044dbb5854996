#!/usr/bin/env python3
"""Measures the dashboard's pages on a store with 10,000 jobs, and on one with a million."""

import http.client
import statistics
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from urllib.parse import urlsplit

import harness
import pages
from harness import POSTGRES, SQLITE

FEW = 10_000
ROUNDS = 21
PAGES = {
    "the overview": "",
    "a queue": "?queue=mails",
    "a job": "?queue=mails&job=500",
    "a search for an id": "?search=500",
    "a search without a match": "?search=nobody",
}


def fill(store: harness.Store, jobs: int) -> None:
    """Of ten jobs, eight are ready, one is scheduled, and one waits for its tenant."""
    for tenths, flags in [(1, ["--tenant=acme", "--tenant-limit=1"]), (1, ["--delay=1d"]), (8, [])]:
        lines = "".join(f'{{"to":"user{number}@example.com"}}\n' for number in range(jobs * tenths // 10))
        command = [str(store.program), "queue", "enqueue", "mails", "--lines", *flags, "--store", store.url]
        subprocess.run(command, input=lines.encode(), cwd=store.folder, stdout=subprocess.DEVNULL, check=True)
    store.vacuum()


@contextmanager
def dashboard(store: harness.Store) -> Iterator[Callable[[str], float]]:
    """Yields a function that loads a page, and returns the milliseconds that it took."""
    command = [str(store.program), "dashboard", "--listen=127.0.0.1:0", "--store", store.url]
    with subprocess.Popen(command, cwd=store.folder, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            link = urlsplit(process.stdout.readline().strip())
            browser = http.client.HTTPConnection(link.netloc)
            browser.request("GET", f"/?{link.query}")
            with browser.getresponse() as answer:
                cookie = answer.headers["set-cookie"].partition(";")[0]

            def load(query: str) -> float:
                start = time.perf_counter()
                browser.request("GET", f"/{query}", headers={"Cookie": cookie})
                with browser.getresponse() as answer:
                    assert answer.status == 200 and answer.read()
                return (time.perf_counter() - start) * 1000

            yield load
        finally:
            process.terminate()


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--jobs", type=int, default=1_000_000, help="the jobs of the larger store")
    args = parser.parse_args()
    program, table = harness.build(args.program), pages.Table("p50, ms")
    with harness.postgres(args.folder) as server:
        for engine, url in [(SQLITE, None), (POSTGRES, server)]:
            with (
                harness.new_store(program, args.folder, url) as small,
                harness.new_store(program, args.folder, url) as large,
            ):
                fill(small, FEW)
                fill(large, args.jobs)
                with dashboard(small) as of_small, dashboard(large) as of_large:
                    for name, query in PAGES.items():
                        rounds = [(of_small(query), of_large(query)) for _ in range(ROUNDS)]
                        for jobs, times in zip((FEW, args.jobs), zip(*rounds, strict=True), strict=True):
                            table.add(name, f"{engine}, {jobs:,} jobs", statistics.median(times))
    print(table.markdown())
    pages.write_blocks(args.root, {"dashboard": table.markdown()}, pages.BENCHMARKS_PAGE)


if __name__ == "__main__":
    main()
