#!/usr/bin/env python3
"""Measures the CPU time of a relay, a replica and the primary for screens and events, and rewrites their tables."""

import math
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import harness
import pages
from harness import Relay, Store
from pages import Table

PAGE = Path("docs/relay/sizing.md")
CORPUS = "corpus.jsonl"
NO_SEARCH = ("-s", "search.enabled=false")
LARGE_CACHE = ("-s", "memory_mib=4000")
# `bench app --browser` ends when each of its users has asked once.
USERS = 1500
NEW_USER = "a new user"
NEW_USER_WITH_REPLICA = f"{NEW_USER}, with a replica"
# The guide plans for cores that are this busy.
LOAD = 0.6


@dataclass
class Cluster:
    """A store with a corpus, and its two servers."""

    store: Store
    replica: str

    @property
    def through_replica(self) -> tuple[str, str]:
        database = self.store.url.rpartition("/")[2]
        return ("-s", f"postgres.read_urls={self.replica}/{database}")

    @contextmanager
    def serve(self, *settings: str) -> Iterator[Relay]:
        with harness.serve(self.store, *NO_SEARCH, *settings) as relay:
            harness.wait_for_idle_server(self.store.url)
            harness.wait_for_idle_server(self.replica)
            yield relay

    @contextmanager
    def charge(self, table: Table, row: str, count: int, relays: dict[str, Relay], idle: str = "") -> Iterator[None]:
        """Adds a row with the CPU time that each part but the idle one spends meanwhile, divided by `count`."""

        def spent() -> dict[str, float]:
            servers = {"replica": self.replica, "primary": self.store.url}
            of_relays = {name: harness.cpu_ms([relay.pid]) for name, relay in relays.items()}
            return of_relays | {name: harness.server_cpu_ms(url) for name, url in servers.items()}

        before = spent()
        yield
        for part, after in spent().items():
            if part != idle:
                table.add(row, part, (after - before[part]) / count)

    def add_screens(self, table: Table, suffix: str, *settings: str) -> None:
        """Each user opens the app twice, on a relay that has just started."""
        idle = "" if self.through_replica[1] in settings else "replica"
        with self.serve(*settings) as relay:
            for user in (NEW_USER, "a returning user"):
                with self.charge(table, user + suffix, USERS, {"relay": relay}, idle):
                    self.store.bench(relay, "app", "--browser", "--corpus", CORPUS, "--notes=0", "--seconds=600")

    def screens(self) -> Table:
        # This fills the buffers of both servers.
        self.add_screens(Table(), "")
        self.add_screens(Table(), "", *self.through_replica)

        table = Table("ms for a first screen")
        table.columns = ["relay", "replica", "primary"]
        self.add_screens(table, "")
        self.add_screens(table, ", with a replica", *self.through_replica)
        self.add_screens(table, ", with a replica and `memory_mib = 4000`", *self.through_replica, *LARGE_CACHE)
        return table

    def events(self, burst: int) -> Table:
        table = Table("ms for an event")
        runs = {"one at a time": (burst // 10, ["--connections=1", "--window=1"]), "in a burst": (burst, [])}
        with self.serve() as relay, self.serve() as other:
            for seed, (row, (count, flags)) in enumerate(runs.items(), 2):
                with self.charge(table, row, count, {"its relay": relay, "each other relay": other}):
                    self.store.bench(relay, "ingest", f"--events={count}", f"--seed={seed}", "--end=now", *flags)
        return table


def cores(screens: Table) -> str:
    """The table of the cores that new users need."""
    lines = ["| cores | relays | replicas | primary |", "|---|---|---|---|"]
    for rate, row in ((1000, NEW_USER), (1000, NEW_USER_WITH_REPLICA), (10_000, NEW_USER_WITH_REPLICA)):
        cells = [f"{rate:,} screens a second, {'without' if row == NEW_USER else 'with'} replicas"]
        for part in screens.columns:
            cells.append("".join(str(math.ceil(ms * rate / 1000 / LOAD)) for ms in screens.medians(row, part)))
        lines.append(f"| {' | '.join(cells)} |".replace("  ", " "))
    return "\n".join(lines)


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--events", type=int, default=1_000_000, help="the size of the corpus")
    args = parser.parse_args()
    program = harness.build(args.program)

    settings = ("shared_buffers=4GB", "max_wal_size=4GB")
    with harness.postgres(args.folder, *settings) as primary, harness.new_store(program, args.folder, primary) as store:
        sizes = [f"--events={args.events}", f"--authors={max(400, args.events // 200)}"]
        harness.run(program, "bench", "corpus", *sizes, "--end=now", "--unsigned", CORPUS, cwd=store.folder)
        store.run("import", "--no-verify", *NO_SEARCH, CORPUS)
        store.vacuum()
        with harness.postgres(args.folder, *settings, standby_of=primary) as replica:
            cluster = Cluster(store, replica)
            screens, events = cluster.screens(), cluster.events(max(1000, args.events // 50))

    versions = f"Esker {harness.run(program, '--version').split()[-1]} and PostgreSQL {harness.postgres_version()}"
    machine = f"{versions} ran on {harness.describe_machine(args.folder)}, with {args.events:,} events."
    measured = f"{screens.markdown()}\n\n{events.markdown()}\n\n{machine}"
    pages.write_blocks(args.root, {"cpu": measured}, pages.RELAY_PAGE)
    pages.write_blocks(args.root, {"cores": cores(screens)}, PAGE)


if __name__ == "__main__":
    main()
