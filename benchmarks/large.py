#!/usr/bin/env python3
"""Measures a large store, and rewrites its table in docs/reference/performance.md."""

import subprocess
import sys
from collections import deque
from collections.abc import Iterator
from contextlib import nullcontext
from itertools import islice
from pathlib import Path

import harness
import pages
import queries
from harness import POSTGRES, SQLITE, Store
from pages import Table

PARTS = 10
ENGINES = {"sqlite": SQLITE, "postgres": POSTGRES}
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


def measure(table: Table, engine: str, store: Store, events: int) -> None:
    rates = []
    for part in corpus_parts(store.program, store.folder, events):
        rates.append(events / PARTS / store.seconds("import", "--no-verify", "-s", "search.enabled=false", part))
    table.add("import, the first / the last tenth, events/s", engine, rates[0], rates[-1])
    table.add("building the search index, s", engine, store.seconds("reindex"))
    table.add("size without that index, GB", engine, store.run("stats")["disk_bytes"] / 1e9)
    store.vacuum()

    newest = store.folder / "newest.jsonl"
    with part.open("rb") as lines, newest.open("wb") as file:
        file.writelines(deque(lines, maxlen=300_000))
    shapes = store.run("bench", "query", "--corpus", newest, "--seconds=0.4", "--search")["shapes"]
    for row, latencies in queries.latencies(shapes, queries.TITLES | queries.SEARCH_TITLES).items():
        table.add(f"{row}, ms", engine, *latencies)
    screens = store.run("bench", "app", "--corpus", newest, "--seconds=3")["together"]
    table.add("first screens/s, 16 users", engine, screens["screens_per_second"])
    ingest = store.run("bench", "ingest", f"--events={max(1000, events // 100)}", "--seed=2", "--end=now")
    table.add("ingest, events/s", engine, ingest["ok_per_second"])


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--events", type=int, default=10_000_000, help="the size of the corpus")
    parser.add_argument("--engine", choices=ENGINES, help="measure only this engine [default: both]")
    args = parser.parse_args()
    if args.events < 30_000 or args.events % PARTS:
        parser.error(f"--events must be a multiple of {PARTS}, and at least 30000")
    program = harness.build(args.program)
    engines = [ENGINES[args.engine]] if args.engine else list(ENGINES.values())
    versions = [f"Esker {harness.run(program, '--version').split()[-1]}"]
    if POSTGRES in engines:
        versions.append(f"PostgreSQL {harness.postgres_version()}")
    table = Table()
    for engine in engines:
        with (
            harness.postgres(args.folder, *SERVER_SETTINGS) if engine == POSTGRES else nullcontext() as server,
            harness.new_store(program, args.folder, server) as store,
        ):
            measure(table, engine, store, args.events)
        print(table.markdown(), file=sys.stderr)
    method = f"{' and '.join(versions)} ran on {harness.describe_machine(args.folder)}, with {args.events:,} events."
    pages.write_blocks(args.root, {"large": f"{method}\n\n{table.markdown()}"})


if __name__ == "__main__":
    main()
