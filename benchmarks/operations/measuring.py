"""Runs a case at one size: fills a new store, and calls its operations through each interface."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import astuple, dataclass, field, replace
from pathlib import Path

import job_stores

from operations import meter
from operations.cases import Case
from operations.fixtures import WORK, Fixtures, prepare
from operations.interfaces import COMMANDS, RUST, Call, CallFailed, Driver, Programs
from operations.meter import Cost, Meter

ROUNDS = 3
# A command has no first call that is slower than the others.
COMMAND_ROUNDS = 1
# The rounds end early when they have taken this CPU time, or one has taken this long.
SLOW_CPU_MS = 300
SLOW_SECONDS = 2
# A heap that has grown would hide the next operation's memory, so its process is replaced.
RESTART_MIB = 12


@dataclass(frozen=True)
class Database:
    setup_url: str
    measured_url: str
    meter: Meter
    postgres: job_stores.Postgres | None = None


@contextmanager
def sqlite_database(folder: Path) -> Iterator[Database]:
    with job_stores.sqlite(folder) as store:
        yield Database(store.url, store.url, meter.SqliteMeter(store.url))


@contextmanager
def postgres_database(
    template: job_stores.Postgres, server: job_stores.Postgres, counter: meter.PostgresMeter
) -> Iterator[Database]:
    store = server.create_database(template.name)
    counter.reset()
    try:
        yield Database(store.url, store.url.replace("//postgres@", f"//{meter.ROLE}@"), counter, store)
    finally:
        server.sql(f"DROP DATABASE {store.name} (FORCE)")


@dataclass
class Client:
    """A measured driver or worker."""

    interface: str
    driver: Driver
    database: Database
    program: Path
    # The sums that the driver of the commands has last reported.
    ended: dict[str, float] = field(default_factory=dict)

    def measure(self, called: Driver, call: Call) -> Cost:
        database = self.database.meter
        runs_commands = self.interface == COMMANDS and called is self.driver
        root = self.driver.script.process.pid
        pids = meter.family(root)
        meter.reset_peaks(pids)
        resident = meter.memory_mib(pids, "VmRSS:")
        ended_before = database.ended_backends_ms() if runs_commands else 0
        statements, pages = database.counts()
        times = meter.cpu_ms(pids + database.backends())

        reply = called.send(**call)

        pids = meter.family(root)
        cpu_ms = meter.increase(times, meter.cpu_ms(pids + ([] if runs_commands else database.backends())))
        peaks = meter.memory_mib(pids, "VmHWM:")
        of_program = {pid: peak for pid, peak in peaks.items() if Path(f"/proc/{pid}/exe").resolve() == self.program}
        memory_mib = meter.increase(resident, peaks)
        program_mib = meter.increase(resident, of_program)
        if runs_commands:
            cpu_ms = reply["ended_cpu_ms"] - self.ended["ended_cpu_ms"]
            cpu_ms += database.ended_backends_ms() - ended_before
            program_mib = max(0, reply["ended_peak_mib"] - self.ended["ended_peak_mib"])
            memory_mib = program_mib
            self.ended = reply
        if reply["result"] == 0:
            raise CallFailed("the call has failed, or had no effect")
        statements_after, pages_after = database.counts()
        output_kb = reply.get("output_kb", 0)
        return Cost(cpu_ms, memory_mib, program_mib, statements_after - statements, pages_after - pages, output_kb)


def cost_of(operation: str, client: Client, fixtures: Fixtures) -> Cost:
    """The least of each figure over the rounds, but the most memory."""
    rounds = []
    for _ in range(COMMAND_ROUNDS if client.interface == COMMANDS else ROUNDS):
        call = prepare(operation, fixtures)
        start = time.monotonic()
        rounds.append(client.measure(fixtures.setup if operation in WORK else client.driver, call))
        if sum(cost.cpu_ms for cost in rounds) > SLOW_CPU_MS or time.monotonic() - start > SLOW_SECONDS:
            break
    least = Cost(*map(min, zip(*map(astuple, rounds), strict=True)))
    most = max(rounds, key=lambda cost: cost.memory_mib)
    return replace(least, memory_mib=most.memory_mib, program_mib=most.program_mib)


@contextmanager
def start_client(
    programs: Programs, database: Database, interface: str, operation: str, fixtures: Fixtures
) -> Iterator[Client]:
    url = database.measured_url
    if operation not in WORK:
        with programs.driver(interface, url) as driver:
            # The first call connects, starts the helper, and gives the memory of a command with little work.
            first = driver.send("list_streams" if interface == COMMANDS else "notify", group="streams")
            yield Client(interface, driver, database, programs.esker, first)
        return
    with programs.worker(interface, url, operation, fixtures.declared) as worker:
        pid = worker.script.process.pid
        try:
            if operation != "fire_schedules":
                fixtures.setup.call("feed_jobs", name="plain", item="run", options=[{}] * 8)
            wait_until_quiet(pid)
            yield Client(interface, worker, database, programs.esker)
        finally:
            # A worker's processes have groups of their own. A regular stop also frees its consumers for the next worker.
            members = meter.family(pid)
            worker.script.process.terminate()
            with suppress(subprocess.TimeoutExpired):
                worker.script.process.wait(1)
            for member in members[1:]:
                with suppress(ProcessLookupError):
                    os.kill(member, signal.SIGKILL)


def wait_until_quiet(pid: int) -> None:
    """Waits up to two seconds for the end of a worker's start."""
    for _ in range(40):
        before = meter.cpu_ms(meter.family(pid))
        time.sleep(0.05)
        if meter.increase(before, meter.cpu_ms(meter.family(pid))) < 3:
            return


def measure_case(
    programs: Programs, database: Database, case: Case, size: int, calls: list[tuple[str, str]]
) -> list[Cost]:
    """`calls` has pairs of an interface and an operation."""
    costs = []
    with programs.driver(RUST, database.setup_url) as setup, ExitStack() as running:
        fixtures = Fixtures(setup, setup)
        setup.call("keep_done", name="kept")
        setup.call("keep_journal", name="journaled")
        case.grow(fixtures, size)
        if database.postgres:
            database.postgres.sql("VACUUM ANALYZE")
        current = None
        for interface, operation in calls:
            wanted = (interface, operation in WORK and (interface != COMMANDS or operation))
            try:
                if wanted != current:
                    running.close()
                    client = running.enter_context(start_client(programs, database, interface, operation, fixtures))
                    fixtures.measured = client.driver
                costs.append(cost_of(operation, client, fixtures))
            except CallFailed as error:
                sys.exit(f"{operation} through {interface}, with {size:,} {case.grows}: {error}")
            current = wanted if costs[-1].memory_mib < RESTART_MIB else None
    return costs
