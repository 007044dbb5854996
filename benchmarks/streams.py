#!/usr/bin/env python3
"""Measures streams, locks and single calls in Python beside honker and Redis, and writes docs/reference/performance.md.

A run with --cells, --baseline, other --seconds or fewer than three rounds only prints its table.
"""

import argparse
import re
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import harness
import job_scripts
import job_stores
import pages
from harness import POSTGRES, SQLITE
from job_stores import REDIS, Postgres, Store

FOLDER = job_scripts.FOLDER / "streams"
TOOLS = harness.ROOT / "target/stream-contenders"
ROUNDS = 3
SECONDS = 1.0
TIMEOUT_SECONDS = 120

# The workloads of contenders/streams/workloads.py, and their rows.
ROWS = {
    "publish": "publish alone",
    "publish-batch": "publish 100 in a transaction",
    "transactions": "publish from 16 app transactions",
    "transactions-at-commit": "the same, at commit",
    "slow-transactions": "16 with 5 ms of work after the publish",
    "slow-transactions-at-commit": "16 with that work, at commit",
    "replay": "replay a backlog",
    "lock": "lock and release",
    "enqueue": "enqueue alone",
    "work": "claim and acknowledge, 1 at a time",
    "work-batch": "the same, 100 at a time",
    "deliver": "publish to delivery, p50, ms",
    "wake": "notify to wake, p50, ms",
}
JOBS = {"enqueue", "work", "work-batch"}
AT_COMMIT = {"transactions-at-commit", "slow-transactions-at-commit"}
# SQLite runs one transaction at a time, and Redis runs none while the app works.
ONLY_ON_POSTGRES = {"slow-transactions", *AT_COMMIT}


@dataclass(frozen=True)
class Contender:
    name: str
    script: str
    engine: str
    lacks: set[str]
    """The workloads that it does not run."""
    variables: dict[str, str] = field(default_factory=dict)


def contenders(eskers: dict[str, dict[str, str]]) -> list[Contender]:
    """Takes the environment variables of each Esker by its name."""
    return [
        *(Contender(f"{name}, SQLite", "with_esker.py", SQLITE, ONLY_ON_POSTGRES, own) for name, own in eskers.items()),
        Contender("honker", "with_honker.py", SQLITE, ONLY_ON_POSTGRES),
        Contender("Redis", "with_redis.py", REDIS, ONLY_ON_POSTGRES | JOBS),
        *(Contender(f"{name}, PostgreSQL", "with_esker.py", POSTGRES, set(), own) for name, own in eskers.items()),
        Contender("plain SQL", "with_plain_sql.py", POSTGRES, AT_COMMIT | JOBS),
    ]


@contextmanager
def new_store(engine: str, folder: Path, server: Postgres) -> Iterator[Store]:
    if engine == POSTGRES:
        database = server.create_database()
        yield database
        server.sql(f"DROP DATABASE {database.name} (FORCE)")
        return
    with (job_stores.sqlite if engine == SQLITE else job_stores.redis)(folder) as store:
        yield store


def measure(contender: Contender, workload: str, store: Store, seconds: float) -> float:
    name = f"{ROWS[workload]}: {contender.name}"
    command = [TOOLS / "bin/python", FOLDER / contender.script, workload, store.url, seconds]
    with harness.time_limit(name, TIMEOUT_SECONDS), job_scripts.launch(command, contender.variables) as script:
        result = script.read("result")
        if script.process.wait() != 0:
            sys.exit(f"{name}: the script has failed")
    print(f"{time.strftime('%T')} {name}: {pages.number(result)}", file=sys.stderr)
    return result


def describe(program: Path, folder: Path) -> str:
    esker = harness.run(program, "--version").split()[1]
    honker = re.findall(r"Version: (.*)", harness.run(TOOLS / "bin/pip", "show", "honker"))[0]
    redis = re.findall(r"v=(\S+)", harness.run("redis-server", "--version"))[0]
    versions = f"Esker {esker}, honker {honker}, Redis {redis} and PostgreSQL {harness.postgres_version()}"
    return f"{versions} ran on {harness.describe_machine(folder)}."


def parse_arguments() -> argparse.Namespace:
    parser = harness.options(__doc__)
    parser.add_argument("--cells", default="", metavar="REGEX", help="measure only where `ROW: COLUMN` matches")
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="the samples of each cell [default: 3]")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="the usual length of a sample [default: 1]")
    parser.add_argument("--baseline", nargs=2, type=Path, metavar=("PROGRAM", "CHECKOUT"), help="another Esker")
    args = parser.parse_args()
    if min(args.rounds, args.seconds) <= 0:
        parser.error("--rounds and --seconds must be positive")
    try:
        re.compile(args.cells)
    except re.error as error:
        parser.error(f"--cells is not a valid regular expression: {error}")
    return args


def main() -> None:
    args = parse_arguments()
    job_scripts.install_python_peers(TOOLS, FOLDER / "requirements.txt")
    program = harness.build(args.program)
    eskers = {"Esker": job_scripts.python_variables(program, harness.ROOT)}
    if args.baseline:
        eskers["baseline"] = job_scripts.python_variables(*args.baseline)
    machine = describe(program, args.folder)

    cells = [
        (workload, contender)
        for workload, row in ROWS.items()
        for contender in contenders(eskers)
        if workload not in contender.lacks and re.search(args.cells, f"{row}: {contender.name}", re.IGNORECASE)
    ]
    if not cells:
        sys.exit("no cell matches --cells; an example is 'publish alone: honker'")

    table = pages.Table("per second")
    with job_stores.postgres(args.folder) as server:
        for number in range(args.rounds):
            for workload, contender in reversed(cells) if number % 2 else cells:
                with new_store(contender.engine, args.folder, server) as store:
                    table.add(ROWS[workload], contender.name, measure(contender, workload, store, args.seconds))

    text = f"{table.markdown()}\n\n{machine}"
    print(text)
    if not args.cells and not args.baseline and args.seconds == SECONDS and args.rounds >= ROUNDS:
        pages.write_blocks(args.root, {"streams": text})


if __name__ == "__main__":
    main()
