#!/usr/bin/env python3
"""Calls each operation of jobs, workflows, streams, locks and schedules at a usual size and at ten times that.

operations/cases.py says what grows, and whether an operation's cost must stay flat or may grow linearly. A row that
exceeds that is a cliff. Cliffs are printed but do not fail the run, because times are noisy. A public operation without
a case does fail it.

CPU time is that of the client, of Esker's program and of PostgreSQL's backends; it is the least of up to three calls.
Memory is the rise of the peak resident size during a call, without PostgreSQL's. On PostgreSQL, pg_stat_statements
counts statements, including those inside functions, and the pages that they access. SQLite's statements cannot be seen
from outside the process, so its rows have commits instead.
"""

import json
import re
import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, fields
from functools import partial
from pathlib import Path

import harness
import job_scripts
import job_stores
import pages
from harness import POSTGRES, SQLITE
from operations import coverage, interfaces, measuring, meter
from operations.cases import CASES, Case
from operations.fixtures import WORK
from operations.interfaces import COMMANDS, SOURCES, Programs
from operations.meter import Cost

FACTOR = 10
# A figure may grow by this much more than expected.
TOLERANCE = 2.5
# Smaller differences are noise. A command's backend is timed in ticks of 10 ms.
NOISE = {"cpu_ms": 1, "memory_mib": 20, "statements": 10, "pages": 100}
COMMAND_NOISE_MS = 30
HEADER = "| grows | operation | interface | engine | expected | CPU, ms | memory, MiB | of that in `esker` | statements | pages | output, kB | cliff |"


@dataclass(frozen=True)
class Row:
    case: Case
    operation: str
    interface: str
    engine: str
    usual: Cost
    large: Cost

    @property
    def is_linear(self) -> bool:
        return self.case.is_linear[self.operation.partition("/")[0]]

    def excesses(self) -> dict[str, float]:
        """The figures that grew too much, each with the factor by which it exceeds the expected growth."""
        noise = NOISE | ({"cpu_ms": COMMAND_NOISE_MS} if self.interface == COMMANDS else {})
        found = {}
        for figure, floor in noise.items():
            expected = max(getattr(self.usual, figure), floor / FACTOR) * (FACTOR if self.is_linear else 1)
            measured = getattr(self.large, figure)
            if measured > TOLERANCE * expected and measured - expected > floor:
                found[figure] = measured / expected
        return found

    def markdown(self) -> str:
        cells = [self.case.grows, self.operation, self.interface, self.engine, "linear" if self.is_linear else "flat"]
        for figure in fields(Cost):
            pair = [round(getattr(cost, figure.name), 2) for cost in (self.usual, self.large)]
            ratio = f" (×{pages.number(pair[1] / pair[0])})" if all(pair) else ""
            cells.append(" → ".join(map(pages.number, pair)) + ratio if any(pair) else "")
        return f"| {' | '.join(cells)} | {', '.join(self.excesses())} |"


def offered(interface: str, engine: str) -> list[str]:
    """An interface's operations. Those of its worker come last."""
    scripts = {"SQL": [], COMMANDS: list(interfaces.WORKER_COMMANDS)}.get(interface, list(WORK))
    # A synchronous handler runs one step at a time.
    missing = ["parallel_steps"] if interface == "Python" else []
    return interfaces.operations(interface, engine) + [script for script in scripts if script not in missing]


def selected(case: Case, engine: str, args: Namespace) -> list[tuple[str, str]]:
    return [
        (interface, operation)
        for interface in case.interfaces
        if engine in case.engines and interface in (args.interface or SOURCES)
        for operation in offered(interface, engine)
        if operation.partition("/")[0] in case.is_linear and re.search(args.only, f"{case.grows}: {operation}")
    ]


@contextmanager
def databases(
    engine: str, folder: Path, programs: Programs
) -> Iterator[Callable[[], AbstractContextManager[measuring.Database]]]:
    if engine == SQLITE:
        yield partial(measuring.sqlite_database, folder)
        return
    with job_stores.postgres(folder, *meter.SERVER_SETTINGS) as server, meter.postgres_meter(server.url) as counter:
        template = server.create_database()
        harness.run(programs.esker, "migrate", "--store", template.url)
        yield partial(measuring.postgres_database, template, server, counter)


def measure(programs: Programs, args: Namespace) -> Iterator[Row]:
    for engine in args.engine or (SQLITE, POSTGRES):
        with databases(engine, args.folder, programs) as new_database:
            for case in CASES:
                if not (calls := selected(case, engine, args)):
                    continue
                size = max(2, round(case.usual_size * args.scale))
                with new_database() as database:
                    usual = measuring.measure_case(programs, database, case, size, calls)
                with new_database() as database:
                    large = measuring.measure_case(programs, database, case, FACTOR * size, calls)
                for (interface, operation), *costs in zip(calls, usual, large, strict=True):
                    yield Row(case, operation, interface, engine, *costs)


def build_rust_driver() -> Path:
    build = ["cargo", "build", "--release", "--locked", "--package", "esker-growth-driver"]
    messages = harness.run(*build, "--message-format=json-render-diagnostics").splitlines()
    return Path(next(filter(None, (json.loads(line).get("executable") for line in messages))))


def summary(rows: list[Row]) -> str:
    table = pages.Table("rows / cliffs")
    counts = Counter((row.engine, row.interface) for row in rows)
    cliffs = Counter((row.engine, row.interface) for row in rows if row.excesses())
    for (engine, interface), count in counts.items():
        table.add(engine, interface, count, cliffs[engine, interface])
    return re.sub(r"(\d)\.0\b", r"\1", table.markdown())


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--engine", action="append", choices=[SQLITE, POSTGRES])
    parser.add_argument("--interface", action="append", choices=list(SOURCES))
    parser.add_argument("--only", default="", metavar="REGEX", help="the rows whose `GROWS: OPERATION` matches")
    parser.add_argument("--scale", type=float, default=1, help="multiplies all usual sizes")
    parser.add_argument("--rust-driver", type=Path, help="a build of operations/rust [default: a new release build]")
    args = parser.parse_args()
    program = harness.build(args.program)
    if gaps := list(coverage.gaps(program)):
        sys.exit("\n".join([*gaps, "add each operation to benchmarks/operations, or exempt it in coverage.py"]))
    if not interfaces.PYTHON.exists():
        harness.run(harness.ROOT / "packages/install-tools")
    rust_driver = args.rust_driver.resolve() if args.rust_driver else build_rust_driver()
    programs = Programs(rust_driver, job_scripts.esker_variables(program, harness.ROOT))

    header = f"{HEADER}\n{'|---' * (HEADER.count('|') - 1)}|"
    print(header)
    rows = []
    for row in measure(programs, args):
        print(row.markdown(), flush=True)
        rows.append(row)
    if not rows:
        sys.exit("no row matches these options")
    cliffs = sorted((row for row in rows if row.excesses()), key=lambda row: -max(row.excesses().values()))
    print(f"\n{len(cliffs)} cliffs in {len(rows)} rows, worst first:\n", header, *map(Row.markdown, cliffs), sep="\n")
    if not (args.engine or args.interface or args.only):
        pages.write_blocks(args.root, {"operations": summary(rows)}, pages.BENCHMARKS_PAGE)


if __name__ == "__main__":
    main()
