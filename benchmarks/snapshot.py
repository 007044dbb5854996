#!/usr/bin/env python3
"""Runs a backlog of jobs while another session holds a snapshot, and draws each library's rate over time.

A run with --only, --jobs or fewer than three rounds only prints its results.
"""

import statistics
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import accumulate, pairwise
from pathlib import Path

import chart
import harness
import job_cells
import job_scripts
import job_stores
import line_chart
import pages
from job_cells import DEFAULTS, ESKER, TUNED, Cell, Workload
from job_stores import Store

from packages import ROUNDS, Bench, expect_jobs, time_limit

JOBS = 100_000
PARTS = 10
CHART = Path("docs/images/snapshot.svg")


@dataclass(frozen=True)
class Case:
    library: str
    workload: Workload
    variant: str = ""
    """What Esker's scripts find in BENCHMARK_VARIANT."""

    @property
    def name(self) -> str:
        return f"{self.library}, {self.variant or self.workload.name}"

    def cell(self, jobs: int) -> Cell:
        wanted = f"{self.library}, Node, {harness.POSTGRES}"
        contender = next(contender for contender in job_cells.PLAN if contender.name == wanted)
        return Cell(contender, replace(self.workload, name=self.name), jobs)


CASES = [
    Case(ESKER, TUNED),
    Case(ESKER, DEFAULTS),
    Case(ESKER, DEFAULTS, "unique keys"),
    Case(ESKER, DEFAULTS, "queue limit"),
    Case("graphile-worker", TUNED),
    Case("pg-boss", TUNED),
]


@contextmanager
def held_snapshot(store: Store) -> Iterator[None]:
    """Keeps a transaction open, as `pg_dump` does."""
    command = [str(harness.postgres_program("psql")), "-XAtq", "--set=ON_ERROR_STOP=1", store.url]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, env=harness.ENVIRONMENT, text=True) as session:
        print("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1;", file=session.stdin, flush=True)
        if not session.stdout or not session.stdout.readline():
            sys.exit("could not take a snapshot")
        yield


def seconds_per_part(bench: Bench, cell: Cell) -> list[float]:
    """Runs the cell's jobs, and returns how long each tenth of them took to start."""
    with time_limit(cell), bench.filled_store(cell) as store:
        expect_jobs(cell, store, cell.jobs)
        with held_snapshot(store), bench.start("work", cell, store) as worker:
            times = [worker.read("first"), *(worker.read("progress") for _ in range(PARTS))]
            store.wait_until_empty(cell.contender.unfinished)
    return [end - start for start, end in pairwise(times)]


def rate_over_time(rounds: list[list[float]], jobs_per_part: int) -> line_chart.Line:
    """One point at the end of each tenth, from the median of its durations."""
    durations = [statistics.median(samples) for samples in zip(*rounds, strict=True)]
    return [(end, jobs_per_part / duration) for end, duration in zip(accumulate(durations), durations, strict=True)]


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--jobs", type=int, default=JOBS, help="the size of the backlog [default: 100000]")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="the samples of each case [default: 3]")
    parser.add_argument(
        "--only", default="", metavar="TEXT", help="measure only the cases with this text in their name"
    )
    args = parser.parse_args()
    cases = [case for case in CASES if args.only in case.name]
    if not cases or args.rounds < 1 or args.jobs < PARTS:
        parser.error(f"at least one case, one round and {PARTS} jobs are needed")

    job_scripts.install_peers()
    jobs_per_part = args.jobs // PARTS
    variables = job_scripts.esker_variables(harness.build(args.program), harness.ROOT)
    variables["BENCHMARK_PROGRESS"] = str(jobs_per_part)

    table = pages.Table("jobs/s")
    samples: dict[str, list[list[float]]] = {case.name: [] for case in cases}
    with job_stores.postgres(args.folder) as server:
        bench = Bench(args.folder, server, {})
        for case in cases * args.rounds:
            bench.variables[case.library] = variables | {"BENCHMARK_VARIANT": case.variant}
            durations = seconds_per_part(bench, case.cell(args.jobs))
            print(case.name, *(pages.number(jobs_per_part / seconds) for seconds in durations), file=sys.stderr)

            samples[case.name].append(durations)
            table.add(case.name, "all jobs", args.jobs / sum(durations))
            table.add(case.name, "the first tenth", jobs_per_part / durations[0])
            table.add(case.name, "the last tenth", jobs_per_part / durations[-1])

    print(table.markdown())
    if not args.only and args.jobs == JOBS and args.rounds >= ROUNDS:
        lines = {name: rate_over_time(rounds, jobs_per_part) for name, rounds in samples.items()}
        (args.root / CHART).write_text(line_chart.draw("Jobs per second under a held snapshot", lines))
        text = f"{table.markdown()}\n\nMeasured on {harness.describe_machine(args.folder)}."
        pages.write_blocks(args.root, {"snapshot": text}, chart.JOBS_PAGE)


if __name__ == "__main__":
    main()
