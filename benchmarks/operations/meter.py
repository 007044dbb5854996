"""Measures a call from outside: the CPU time and memory of processes, and the database's statements."""

import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import harness

# Only the sessions of this role are measured, so the fixtures and their polls do not count.
ROLE = "measured"
SERVER_SETTINGS = [
    "shared_preload_libraries=pg_stat_statements",
    "pg_stat_statements.track=all",
    "fsync=off",
    "autovacuum=off",
    "max_parallel_workers=0",
]
STATEMENTS = f"""SELECT coalesce(sum(calls), 0),
    coalesce(sum(shared_blks_hit + shared_blks_read) FILTER (WHERE toplevel), 0)
    FROM pg_stat_statements(false) WHERE userid = '{ROLE}'::regrole;"""
MS_PER_TICK = 10


@dataclass(frozen=True)
class Cost:
    cpu_ms: float
    # How far resident memory rose: in all of the client's processes, and in Esker's program alone.
    memory_mib: float
    program_mib: float
    # On SQLite, these are commits.
    statements: float
    # PostgreSQL's buffer accesses.
    pages: float
    output_kb: float


def children(pid: int) -> list[int]:
    found: list[int] = []
    with suppress(OSError):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                found += map(int, (thread / "children").read_text().split())
    return found


def family(pid: int) -> list[int]:
    members = [pid]
    for member in members:
        members += children(member)
    return members


def cpu_ms(pids: list[int]) -> dict[int, float]:
    """Reads the clocks of `clock_getcpuclockid`, because /proc rounds to 10 ms."""
    times = {}
    for pid in pids:
        with suppress(OSError):
            times[pid] = 1000 * time.clock_gettime(~pid << 3 | 2)
    return times


def memory_mib(pids: list[int], field: str) -> dict[int, float]:
    sizes = {}
    for pid in pids:
        with suppress(OSError, IndexError):
            sizes[pid] = int(Path(f"/proc/{pid}/status").read_text().partition(field)[2].split()[0]) / 1024
    return sizes


def reset_peaks(pids: list[int]) -> None:
    for pid in pids:
        with suppress(OSError):
            Path(f"/proc/{pid}/clear_refs").write_text("5")


def increase(before: dict[int, float], after: dict[int, float]) -> float:
    return sum(max(0, value - before.get(pid, 0)) for pid, value in after.items())


@dataclass(frozen=True)
class SqliteMeter:
    path: str

    def counts(self) -> tuple[int, int]:
        """SQLite counts commits in the header of the WAL index. The setup driver keeps that file in use."""
        with open(f"{self.path}-shm", "rb") as index:
            return struct.unpack("=8xI", index.read(12))[0], 0

    def backends(self) -> list[int]:
        return []

    def ended_backends_ms(self) -> float:
        return 0


@dataclass(frozen=True)
class PostgresMeter:
    psql: subprocess.Popen[str]
    postmaster: int

    def counts(self) -> tuple[int, int]:
        statements, pages = ask(self.psql, STATEMENTS).split("|")
        return int(statements), int(pages)

    def backends(self) -> list[int]:
        return [pid for pid in children(self.postmaster) if title(pid).startswith(f"postgres: {ROLE} ")]

    def ended_backends_ms(self) -> float:
        """Waits for the end of the role's backends. Only this sum is rounded to ticks."""
        while any(title(pid).startswith(f"postgres: {ROLE} ") or not title(pid) for pid in children(self.postmaster)):
            time.sleep(0.001)
        ticks = Path(f"/proc/{self.postmaster}/stat").read_text().rsplit(")", 1)[1].split()[13:15]
        return MS_PER_TICK * sum(map(int, ticks))

    def reset(self) -> None:
        ask(self.psql, "SELECT pg_stat_statements_reset() IS NULL;")


Meter = SqliteMeter | PostgresMeter


def title(pid: int) -> str:
    with suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_text()
    return ""


def ask(psql: subprocess.Popen[str], query: str) -> str:
    assert psql.stdout
    print(query, file=psql.stdin, flush=True)
    return psql.stdout.readline()


@contextmanager
def postgres_meter(url: str) -> Iterator[PostgresMeter]:
    command = [str(harness.postgres_program("psql")), "-XAtq", "-v", "ON_ERROR_STOP=1", url]
    with subprocess.Popen(
        command, env=harness.ENVIRONMENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as psql:
        print(f"CREATE EXTENSION pg_stat_statements; CREATE ROLE {ROLE} LOGIN SUPERUSER;", file=psql.stdin)
        postmaster = ask(psql, "SELECT split_part(pg_read_file('postmaster.pid'), E'\\n', 1);")
        yield PostgresMeter(psql, int(postmaster))
