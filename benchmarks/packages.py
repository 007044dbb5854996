#!/usr/bin/env python3
"""Measures the packages for Python and Node beside DBOS, procrastinate and pg-boss, on one PostgreSQL server.

A contender is a script in contenders/ that takes `COMMAND URL JOBS STEPS CONCURRENCY`:

  fill   creates its tables and enqueues the jobs, of which the first and the last are marked
  work   runs jobs until it is stopped, and prints the monotonic time at the start of each marked one
  ping   enqueues a marked job for each line of its input, and prints the time after the commit
"""

import os
import random
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TextIO

import harness
import pages

FOLDER = harness.ROOT / "benchmarks/contenders"
TOOLS = harness.ROOT / "target/contenders"
PAGE = Path("benchmarks/contenders/README.md")
ROUNDS = 3
PINGS = 100
WORKERS = 2
ESKER_LEFT = "SELECT 1 FROM esker.jobs"

NewStore = Callable[[], AbstractContextManager[harness.Store]]


@dataclass(frozen=True)
class Contender:
    name: str
    script: str
    unfinished: str
    """A query that has a row while a job is unfinished."""
    jobs: dict[int, int]
    """The jobs of a round by their steps: enough for some seconds."""
    concurrency: int


CONTENDERS = [
    Contender("Esker, Python", "with_esker.py", ESKER_LEFT, {0: 60_000, 10: 5000}, 1000),
    Contender(
        "DBOS", "with_dbos.py", "SELECT 1 FROM dbos.workflow_status WHERE status <> 'SUCCESS'", {0: 3000, 10: 300}, 100
    ),
    Contender("procrastinate", "with_procrastinate.py", "SELECT 1 FROM procrastinate_jobs", {0: 2500, 10: 1200}, 100),
    Contender("Esker, Node", "with_esker.mjs", ESKER_LEFT, {0: 100_000, 10: 6000}, 1000),
    Contender(
        "pg-boss",
        "with_pg_boss.mjs",
        "SELECT 1 FROM pgboss.job WHERE state <> 'completed'",
        {0: 100_000, 10: 6000},
        1000,
    ),
]


@dataclass(frozen=True)
class Processes:
    """Copies of one command, which share their output."""

    all: list[subprocess.Popen[str]]
    output: TextIO

    def next_time(self) -> float:
        for line in self.output:
            if line.startswith("at "):
                return float(line[3:])
        sys.exit("a contender has ended early; no page was changed")

    def megabytes(self, program: Path) -> tuple[float, float]:
        """The resident memory of the program `esker`, and of the other processes from this one down."""
        sizes, folders = {True: 0.0, False: 0.0}, [Path(f"/proc/{self.all[0].pid}")]
        for folder in folders:
            resident = int((folder / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
            sizes[(folder / "exe").resolve() == program] += resident / 1e6
            for children in folder.glob("task/*/children"):
                folders += [Path("/proc", child) for child in children.read_text().split()]
        return sizes[True], sizes[False]


@dataclass(frozen=True)
class Round:
    """One contender on a new database."""

    contender: Contender
    store: harness.Store
    jobs: int
    steps: int

    @contextmanager
    def start(self, command: str, copies: int = 1) -> Iterator[Processes]:
        interpreter = TOOLS / "bin/python" if self.contender.script.endswith(".py") else "node"
        numbers = (self.jobs, self.steps, self.contender.concurrency)
        words = [str(word) for word in (interpreter, FOLDER / self.contender.script, command, self.store.url, *numbers)]
        own = {"ESKER_PROGRAM": str(self.store.program), "PYTHONPATH": str(harness.ROOT / "packages/python/src")}
        environment, (source, sink) = harness.ENVIRONMENT | own, os.pipe()
        started = [
            subprocess.Popen(
                words, env=environment, stdin=subprocess.PIPE, stdout=sink, text=True, start_new_session=True
            )
            for _ in range(copies)
        ]
        os.close(sink)
        try:
            with open(source) as output:
                yield Processes(started, output)
        finally:
            for process in started:
                with process, suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)

    def sql(self, statement: str) -> str:
        command = [str(harness.postgres_program("psql")), "-XAtqc", statement, self.store.url]
        return subprocess.run(command, env=harness.ENVIRONMENT, stdout=subprocess.PIPE, text=True, check=True).stdout

    def fill(self) -> None:
        self.sql(
            "SET client_min_messages = error; CREATE TABLE IF NOT EXISTS steps (job text, step int, value int, PRIMARY KEY (job, step))"
        )
        with self.start("fill") as filler:
            if filler.all[0].wait() != 0:
                sys.exit(f"{self.contender.name} could not enqueue; no page was changed")
        self.store.vacuum()

    def jobs_per_second(self, worker: Processes) -> float:
        """Counts from the start of the first handler until the database has the end of every job."""
        first = min(worker.next_time(), worker.next_time())
        self.sql(
            f"DO $$ BEGIN WHILE EXISTS ({self.contender.unfinished}) LOOP PERFORM pg_sleep(0.02); END LOOP; END $$"
        )
        return self.jobs / (time.monotonic() - first)

    def milliseconds_to_start(self, worker: Processes) -> float:
        delays = []
        with self.start("ping") as pinger:
            for _ in range(PINGS):
                # An uneven pause keeps the pings out of step with a worker that polls.
                time.sleep(random.uniform(0.02, 0.04))
                print("ping", file=pinger.all[0].stdin, flush=True)
                committed = pinger.next_time()
                delays.append(worker.next_time() - committed)
        return statistics.median(delays) * 1000


def install() -> None:
    version = tuple(map(int, harness.run("node", "--version").strip("v\n").split(".")))
    if version < (22, 12):
        sys.exit("pg-boss needs Node 22.12 or newer")
    harness.run(harness.ROOT / "packages/install-tools")
    harness.run(sys.executable, "-m", "venv", TOOLS)
    harness.run(TOOLS / "bin/pip", "install", "--requirement", FOLDER / "requirements.txt")
    harness.run("npm", "install", "--no-package-lock", cwd=FOLDER)


def speed(contender: Contender, new_store: NewStore, table: pages.Table) -> None:
    for steps, jobs in contender.jobs.items():
        with new_store() as store:
            trial = Round(contender, store, jobs, steps)
            trial.fill()
            with trial.start("work", WORKERS) as worker:
                table.add(f"jobs/s with {steps or 'no'} steps", contender.name, trial.jobs_per_second(worker))
                if steps == 0:
                    table.add("commit to start, p50, ms", contender.name, trial.milliseconds_to_start(worker))


def memory(contender: Contender, new_store: NewStore, table: pages.Table) -> None:
    with new_store() as store:
        first = Round(contender, store, 2, 0)
        first.fill()
        with first.start("work") as worker:
            first.jobs_per_second(worker)
            table.add("idle", contender.name, *worker.megabytes(store.program))
            for tenth in range(1, 11):
                more = Round(contender, store, 100_000, 0)
                more.fill()
                more.jobs_per_second(worker)
                if tenth in (1, 5, 10):
                    table.add(f"after {tenth * more.jobs:,} jobs", contender.name, *worker.megabytes(store.program))


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--only", choices=["speed", "memory"], help="measure one table")
    args = parser.parse_args()
    program = harness.build(args.program)
    install()
    ours = [contender for contender in CONTENDERS if contender.name.startswith("Esker")]
    parts = {"speed": (speed, CONTENDERS * ROUNDS, ""), "memory": (memory, ours, "Esker / interpreters, MB")}
    with harness.postgres(args.folder) as server:
        for name in [args.only] if args.only else parts:
            measure, contenders, corner = parts[name]
            table = pages.Table(corner)
            for contender in contenders:
                measure(contender, lambda: harness.new_store(program, args.folder, server), table)
            print(table.markdown())
            pages.write_blocks(args.root, {name: table.markdown()}, PAGE)


if __name__ == "__main__":
    main()
