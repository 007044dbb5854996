#!/usr/bin/env python3
"""Measures the relay as a browser sees it, and rewrites that table of docs/reference/performance.md."""

import json
from contextlib import nullcontext
from typing import Any

import harness
import pages
import queries
from harness import Store
from pages import Table

# The columns, each with its arguments for any benchmark, and for `bench app`.
SET_UPS = {
    "default": ([], []),
    "smallest": (["--set", "relay.compression=smallest"], []),
    "community": ([], ["--community"]),
}
TITLES = {name: title for name, title in queries.TITLES.items() if "COUNT" not in name and "NEG" not in name}


def add_screens(table: Table, column: str, figures: Any) -> None:
    table.add("a first screen", column, figures["alone"]["p50_ms"], figures["alone"]["bytes"] / 1000)
    table.add("the relay's CPU time for it, ms", column, figures["together"]["relay_cpu_ms"])


def measure(table: Table, store: Store, seconds: float, peer: tuple[str, str, int] | None) -> None:
    """One round. Each benchmark starts a new relay, whose caches are empty."""
    common = ["--browser", "--corpus", "corpus.jsonl"]
    for column, (settings, flags) in SET_UPS.items():
        # New notes would change the answers of later rounds, and of one relay more than of the other.
        app = ["bench", "app", *common, *settings, *flags, "--notes=0", f"--seconds={seconds}"]
        add_screens(table, column, store.run(*app))
    if peer:
        app = ["bench", "app", *common, "--notes=0", f"--seconds={seconds}", "--url", peer[1], "--pid", str(peer[2])]
        add_screens(table, peer[0], json.loads(harness.run(store.program, *app, "--json", cwd=store.folder)))
    beside = ["--peer", peer[1]] if peer else []
    shapes = store.run("bench", "query", *common, "--seconds=0.01", "--connections=1", *beside)["shapes"]
    for name, title in TITLES.items():
        shape = next(shape for shape in shapes if shape["shape"] == name)
        for column, figures in [("default", shape), *([(peer[0], shape["peer"])] if peer else [])]:
            table.add(title, column, figures["first_p50_ms"], figures["wire_kib"] * 1.024)


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--peer", nargs=3, metavar=("NAME", "URL", "COMMAND"), help="another relay, as for measure.py")
    parser.add_argument("--events", type=int, default=100_000, help="the size of the corpus")
    parser.add_argument("--seconds", type=float, default=3, help="the duration of each measurement of first screens")
    args = parser.parse_args()
    program, table = harness.build(args.program), Table("p50, ms / KB on the wire")
    with (
        harness.new_store(program, args.folder, None) as store,
        harness.peer(args.folder, *args.peer[1:]) if args.peer else nullcontext(0) as pid,
    ):
        corpus = ["bench", "corpus", f"--events={args.events}", "--end=now", "corpus.jsonl"]
        harness.run(program, *corpus, cwd=store.folder)
        store.run("import", "corpus.jsonl")
        store.run("reindex")
        if args.peer:
            harness.run(program, "bench", "ingest", "--corpus=corpus.jsonl", "--url", args.peer[1], cwd=store.folder)
        for _ in range(3):
            measure(table, store, args.seconds, (args.peer[0], args.peer[1], pid) if args.peer else None)
    pages.write_blocks(args.root, {"browser": table.markdown()})


if __name__ == "__main__":
    main()
