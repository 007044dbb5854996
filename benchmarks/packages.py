#!/usr/bin/env python3
"""Measures the packages for Python and Node beside other job libraries, and writes benchmarks/contenders/README.md.

A run with --cells, --scale, --idle-seconds or fewer than three rounds only prints its results.
"""

import argparse
import random
import re
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import chart
import harness
import job_cells
import job_scripts
import job_stores
import pages
from job_cells import BASELINE, BULK_IN, ESKER, Cell
from job_scripts import Script
from job_stores import Postgres, Store

ROUNDS = 3
IDLE_SECONDS = 20
TIMEOUT_SECONDS = 120
CORNERS = {
    "speed": "jobs/s",
    "latency": "p50 / p95, ms",
    "bulk": "ms",
    "idle": "",
    "memory": "Esker / interpreters, MB",
}


@dataclass(frozen=True)
class Bench:
    """Prepares stores, and starts contenders on them."""

    folder: Path
    server: Postgres
    variables: dict[str, dict[str, str]]
    """Environment variables by library."""
    templates: dict[Cell, Postgres] = field(default_factory=dict)

    def start(self, command: str, cell: Cell, store: Store) -> AbstractContextManager[Script]:
        return job_scripts.start(command, cell, store, self.variables.get(cell.contender.library, {}))

    def fill(self, cell: Cell, store: Store) -> None:
        if cell.contender.library in (ESKER, BASELINE):
            # Both packages run the same jobs, and only Python includes a stable driver for SQLite.
            cell = replace(cell, contender=replace(cell.contender, script="with_esker.py"))
        with self.start("fill", cell, store) as filler:
            if filler.process.wait() != 0:
                sys.exit(f"{cell.name}: could not enqueue")
        if isinstance(store, Postgres):
            store.sql("VACUUM ANALYZE")

    @contextmanager
    def new_store(self, cell: Cell, template: str = "template1") -> Iterator[Store]:
        if cell.contender.engine == harness.POSTGRES:
            database = self.server.create_database(template)
            yield database
            self.server.sql(f"DROP DATABASE {database.name} (FORCE)")
        else:
            create = job_stores.sqlite if cell.contender.engine == harness.SQLITE else job_stores.redis
            with create(self.folder) as store:
                yield store

    @contextmanager
    def filled_store(self, cell: Cell) -> Iterator[Store]:
        """A new store with the cell's jobs. PostgreSQL is filled once, and each round gets a copy."""
        if cell.contender.engine != harness.POSTGRES:
            with self.new_store(cell) as store:
                self.fill(cell, store)
                yield store
            return
        if cell not in self.templates:
            self.templates[cell] = self.server.create_database()
            self.templates[cell].sql("CREATE TABLE steps (job text, step int, value int, PRIMARY KEY (job, step))")
            self.fill(cell, self.templates[cell])
        with self.new_store(cell, self.templates[cell].name) as store:
            yield store


class Results:
    """The printed tables, and those for the page, which leave out the baseline."""

    def __init__(self) -> None:
        self.printed: dict[str, pages.Table] = {}
        self.published: dict[str, pages.Table] = {}

    def add(self, cell: Cell, *values: float, column: str | None = None) -> None:
        print(f"{time.strftime('%T')} {cell.name}: {' / '.join(map(pages.number, values))}", file=sys.stderr)
        for tables in [self.printed] if cell.contender.library == BASELINE else [self.printed, self.published]:
            table = tables.setdefault(cell.workload.table, pages.Table(CORNERS[cell.workload.table]))
            table.add(cell.contender.name, column or cell.workload.name, *values)


def time_limit(cell: Cell) -> AbstractContextManager[None]:
    return harness.time_limit(cell.name, TIMEOUT_SECONDS)


def expect_jobs(cell: Cell, store: Store, expected: int) -> None:
    found = store.count(cell.contender.unfinished)
    if found != expected:
        sys.exit(f"{cell.name}: the store has {found} jobs instead of {expected}")


def drain(cell: Cell, store: Store, worker: Script) -> None:
    """Waits until all jobs have succeeded. Polling would slow the worker, so it begins after the marked jobs."""
    for _ in range(cell.workload.tasks):
        worker.read("at")
    store.wait_until_empty(cell.contender.unfinished)


def jobs_per_second(bench: Bench, cell: Cell) -> list[float]:
    with bench.filled_store(cell) as store:
        expect_jobs(cell, store, cell.jobs)
        with bench.start("work", cell, store) as worker:
            first = worker.read("first")
            drain(cell, store, worker)
            return [cell.jobs / (time.monotonic() - first)]


def milliseconds_to_start(bench: Bench, cell: Cell) -> list[float]:
    """Returns the median and the 95th percentile."""
    delays = []
    with (
        bench.filled_store(cell) as store,
        bench.start("work", cell, store) as worker,
        bench.start("ping", cell, store) as pinger,
    ):
        drain(cell, store, worker)
        for _ in range(cell.jobs):
            # An uneven pause keeps the pings out of step with a worker that polls.
            time.sleep(random.uniform(0.02, 0.04))
            print("ping", file=pinger.process.stdin, flush=True)
            committed = pinger.read("at")
            delays.append(worker.read("at") - committed)
    delays.sort()
    return [statistics.median(delays) * 1000, delays[len(delays) * 95 // 100] * 1000]


def milliseconds_to_enqueue(bench: Bench, cell: Cell) -> list[float]:
    command = "bulk-in" if cell.workload == BULK_IN else "bulk"
    with bench.new_store(cell) as store, bench.start(command, cell, store) as producer:
        seconds = producer.read("took")
        expect_jobs(cell, store, 2 * cell.jobs)
        return [seconds * 1000]


def measure_rounds(bench: Bench, cells: list[Cell], rounds: int, results: Results) -> None:
    measures = {"speed": jobs_per_second, "latency": milliseconds_to_start, "bulk": milliseconds_to_enqueue}
    for number in range(rounds):
        for cell in reversed(cells) if number % 2 else cells:
            if measure := measures.get(cell.workload.table):
                with time_limit(cell):
                    results.add(cell, *measure(bench, cell))


def measure_idle(bench: Bench, cells: list[Cell], seconds: float, results: Results) -> None:
    """Counts for all workers at once. They get their own server, because counting statements slows it."""
    with (
        job_stores.postgres(bench.folder, "shared_preload_libraries=pg_stat_statements") as server,
        ExitStack() as running,
    ):
        server.sql("CREATE EXTENSION pg_stat_statements")
        databases = {cell: server.create_database() for cell in cells}
        workers = {}
        for cell, database in databases.items():
            with time_limit(cell):
                bench.fill(cell, database)
                workers[cell] = running.enter_context(bench.start("work", cell, database))
                drain(cell, database, workers[cell])
        time.sleep(seconds)
        server.sql("SELECT pg_stat_statements_reset()")
        began = time.monotonic()
        time.sleep(seconds)
        for cell, database in databases.items():
            statements = server.sql(
                "SELECT coalesce(sum(calls), 0) FROM pg_stat_statements JOIN pg_database ON oid = dbid"
                f" WHERE datname = '{database.name}'"
            )
            rate = int(statements) / (time.monotonic() - began)
            connections = server.count(
                f"SELECT 1 FROM pg_stat_activity WHERE datname = '{database.name}' AND backend_type = 'client backend'"
            )
            if workers[cell].process.poll() is not None:
                sys.exit(f"{cell.name}: the worker has ended early")
            results.add(cell, rate, column="statements/s")
            results.add(cell, connections, column="connections")


def measure_memory(bench: Bench, cell: Cell, program: Path, results: Results) -> None:
    with bench.filled_store(replace(cell, jobs=2)) as store, bench.start("work", cell, store) as worker:
        with time_limit(cell):
            drain(cell, store, worker)
        results.add(cell, *worker.megabytes(program), column="idle")
        for batch in range(1, 11):
            with time_limit(cell):
                bench.fill(cell, store)
                drain(cell, store, worker)
            if batch in (1, 5, 10):
                results.add(cell, *worker.megabytes(program), column=f"after {batch * cell.jobs:,} jobs")


def parse_arguments() -> tuple[argparse.Namespace, list[Cell]]:
    parser = harness.options(__doc__)
    parser.add_argument("--only", nargs="+", choices=CORNERS, help="the tables to measure [default: all but memory]")
    parser.add_argument("--cells", default="", metavar="REGEX", help="measure only the cells whose names match")
    parser.add_argument("--list", action="store_true", help="print the names of the selected cells, and exit")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="the samples of each timed cell [default: 3]")
    parser.add_argument("--scale", type=float, default=1, help="multiply the numbers of jobs by this factor")
    parser.add_argument(
        "--idle-seconds",
        type=float,
        default=IDLE_SECONDS,
        help="how long idle workers settle, and how long they are then watched [default: 20]",
    )
    parser.add_argument(
        "--baseline", nargs=2, type=Path, metavar=("PROGRAM", "CHECKOUT"), help="another Esker for rates and latency"
    )
    args = parser.parse_args()
    if min(args.rounds, args.scale, args.idle_seconds) <= 0:
        parser.error("--rounds, --scale and --idle-seconds must be positive")
    try:
        pattern = re.compile(args.cells, re.IGNORECASE)
    except re.error as error:
        parser.error(f"--cells is not a valid regular expression: {error}")
    tables = args.only or CORNERS.keys() - {"memory"}
    cells = job_cells.cells(args.scale, bool(args.baseline))
    selected = [cell for cell in cells if cell.workload.table in tables and pattern.search(cell.name)]
    if not selected:
        parser.error("no cell matches --cells; --list without it prints their names")
    return args, selected


def main() -> None:
    args, cells = parse_arguments()
    if args.list:
        print("\n".join(cell.name for cell in cells))
        return
    job_scripts.install_peers()
    program = harness.build(args.program)
    variables = {ESKER: job_scripts.esker_variables(program, harness.ROOT)}
    if args.baseline:
        variables[BASELINE] = job_scripts.esker_variables(*args.baseline)
    results = Results()
    with job_stores.postgres(args.folder) as server:
        bench = Bench(args.folder, server, variables)
        measure_rounds(bench, cells, args.rounds, results)
        if idle := [cell for cell in cells if cell.workload.table == "idle"]:
            measure_idle(bench, idle, args.idle_seconds, results)
        for cell in cells:
            if cell.workload.table == "memory":
                measure_memory(bench, cell, program, results)
    print("\n\n".join(table.markdown() for table in results.printed.values()))
    if not args.cells and args.scale == 1 and args.idle_seconds == IDLE_SECONDS and args.rounds >= ROUNDS:
        machine = f"Measured on {harness.describe_machine(args.folder)}."
        blocks = {name: f"{table.markdown()}\n\n{machine}" for name, table in results.published.items()}
        pages.write_blocks(args.root, blocks, chart.JOBS_PAGE)
        chart.write(args.root)


if __name__ == "__main__":
    main()
