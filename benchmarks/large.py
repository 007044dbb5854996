#!/usr/bin/env python3
"""Measures a large store, and rewrites the tables of each engine."""

import subprocess
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import ExitStack, nullcontext
from itertools import islice
from pathlib import Path
from typing import Any

import harness
import pages
import queries
from harness import POSTGRES, SQLITE, Store
from pages import Table

PARTS = 10
ROUNDS = 3
NEWEST = "newest.jsonl"
NO_SEARCH = ("-s", "search.enabled=false")
ENGINES = {"sqlite": SQLITE, "postgres": POSTGRES}
# A run takes long, so each engine has its own tables and can be measured alone.
PAGES = {SQLITE: pages.RELAY_PAGE, POSTGRES: pages.BENCHMARKS_PAGE}
# As docs/reference/postgres.md advises for ten million events.
SERVER_SETTINGS = ("shared_buffers=7GB", "max_wal_size=16GB", "checkpoint_timeout=30min")


def corpus_parts(program: Path, folder: Path, events: int) -> Iterator[Path]:
    """Writes one part of the corpus after the other to the same file, to save disk space."""
    part = folder / "part.jsonl"
    sizes = [f"--events={events}", f"--authors={max(400, events // 100)}"]
    command = [str(program), "bench", "corpus", *sizes, "--end=now", "--unsigned", "--json"]
    with subprocess.Popen(command, cwd=folder, env=harness.ENVIRONMENT, stdout=subprocess.PIPE) as generator:
        assert generator.stdout
        for _ in range(PARTS):
            with part.open("wb") as file:
                file.writelines(islice(generator.stdout, events // PARTS))
            yield part
    if generator.returncode != 0:
        sys.exit("cannot generate the corpus")


def fill(store: Store, events: int) -> list[float]:
    """Imports a corpus, and keeps its newest events in a file. Returns the rate of each part."""
    rates = []
    newest: deque[bytes] = deque(maxlen=300_000)
    for part in corpus_parts(store.program, store.folder, events):
        rates.append(events / PARTS / store.seconds("import", "--no-verify", *NO_SEARCH, part))
        with part.open("rb") as lines:
            newest.extend(lines)
    (store.folder / NEWEST).write_bytes(b"".join(newest))
    store.vacuum()
    return rates


def add_screens(table: Table, row: str, figures: Any) -> None:
    table.add(row, "first screens/s", figures["together"]["screens_per_second"])
    table.add(row, "the relay's CPU time per screen, ms", figures["together"]["relay_cpu_ms"])


def screens_on_sqlite(stores: dict[int, Store], seconds: float) -> Table:
    """Measures first screens on stores of these sizes in turns."""
    table = Table()
    app = ("bench", "app", "--corpus", NEWEST, f"--seconds={seconds}", *NO_SEARCH)
    with harness.cached(*(store.folder for store in stores.values())):
        for _ in range(ROUNDS):
            for events, store in stores.items():
                add_screens(table, f"{events:,} events", store.run(*app))
    return table


def screens_on_postgres(stores: dict[int, Store], seconds: float) -> Table:
    """Measures first screens on stores of these sizes in turns, after as many rounds that fill the server's buffers."""
    warm_up, table = Table(), Table()
    with ExitStack() as stack:
        relays = {events: stack.enter_context(harness.serve(store, *NO_SEARCH)) for events, store in stores.items()}
        harness.wait_for_idle_server(stores[max(stores)].url)
        for results in [warm_up] * ROUNDS + [table] * ROUNDS:
            for events, store in stores.items():
                app = ("app", "--corpus", NEWEST, f"--seconds={seconds}", "--pid", relays[events].pid)
                add_screens(results, f"{events:,} events", store.bench(relays[events], *app))
    return table


def measure(table: Table, latencies: Table, engine: str, store: Store, events: int) -> None:
    table.add("building the search index, s", engine, store.seconds("reindex"))
    table.add("size without that index, GB", engine, store.run("stats")["disk_bytes"] / 1e9)
    shapes = store.run("bench", "query", "--corpus", NEWEST, "--seconds=0.4", "--search")["shapes"]
    for row, (first, again) in queries.latencies(shapes, queries.TITLES | queries.SEARCH_TITLES).items():
        latencies.add(row, "first", first)
        latencies.add(row, "again", again)
    ingest = store.run("bench", "ingest", f"--events={max(1000, events // 100)}", "--seed=2", "--end=now")
    table.add("ingest, events/s", engine, ingest["ok_per_second"])


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--events", type=int, default=10_000_000, help="the size of the corpus")
    parser.add_argument("--engine", choices=ENGINES, help="measure only this engine [default: both]")
    parser.add_argument("--seconds", type=float, default=6, help="the duration of each measurement of first screens")
    args = parser.parse_args()
    if args.events < 30_000 or args.events % 100:
        parser.error("--events must be a multiple of 100, and at least 30000")
    program = harness.build(args.program)
    engines = [ENGINES[args.engine]] if args.engine else list(ENGINES.values())
    for engine in engines:
        table = Table()
        latencies = Table("p50, ms")
        screens = screens_on_postgres if engine == POSTGRES else screens_on_sqlite
        with (
            harness.postgres(args.folder, *SERVER_SETTINGS) if engine == POSTGRES else nullcontext() as server,
            harness.new_store(program, args.folder, server) as store,
            harness.new_store(program, args.folder, server) as small,
        ):
            fill(small, args.events // 10)
            rates = fill(store, args.events)
            table.add("import, first tenth, events/s", engine, rates[0])
            table.add("import, last tenth, events/s", engine, rates[-1])
            growth = screens({args.events // 10: small, args.events: store}, args.seconds)
            measure(table, latencies, engine, store, args.events)
        versions = f"Esker {harness.run(program, '--version').split()[-1]}"
        if engine == POSTGRES:
            versions += f" and PostgreSQL {harness.postgres_version()}"
        machine = harness.describe_machine(args.folder)
        tables = f"{table.markdown()}\n\n{latencies.markdown()}"
        blocks = {
            "large": f"{versions} ran on {machine}, with {args.events:,} events.\n\n{tables}",
            "growth": f"{growth.markdown()}\n\nMeasured on {machine}.",
        }
        pages.write_blocks(args.root, blocks, PAGES[engine])


if __name__ == "__main__":
    main()
