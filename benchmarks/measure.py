#!/usr/bin/env python3
"""Measures Esker on both engines, and rewrites its tables in relay.md and README.md."""

import json
import sys
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import harness
import pages
import queries
from harness import POSTGRES, ROOT, SQLITE
from pages import Table

# Runs `esker bench` with these arguments on one relay or store, and returns its figures.
Bench = Callable[..., Any]

INGEST = "ingest, events/s"
SCREENS = "first screens/s, 16 users"
BROADCAST = "broadcast to 10,000 connections, deliveries/s"
HANDLERS = "run handlers, 64 workers"

# The names in `bench queue` and `bench stream`, and the rows' titles.
RATES = {
    "enqueue, 1 caller": "enqueue, 1 caller, jobs/s",
    "enqueue, 64 callers": "enqueue, 64 callers, jobs/s",
    "enqueue 1,000 at a time": "enqueue in batches of 1,000, jobs/s",
    "claim 1 and acknowledge, 1 worker": "claim 1 at a time, 1 worker, jobs/s",
    "claim 8 and acknowledge, 16 workers": "claim 8 at a time, 16 workers, jobs/s",
    "publish, 1 caller": "publish, 1 caller, events/s",
    "publish, 64 callers": "publish, 64 callers, events/s",
    "read 1,000 at a time": "read in pages of 1,000, events/s",
}
# The same for benchmarks/compare.
LIBRARY_RATES = {
    "enqueue-1": "enqueue, 1 caller",
    "enqueue-64": "enqueue, 64 callers",
    "order-1": "enqueue in the app's transaction, 1 caller",
    "order-64": "enqueue in the app's transaction, 64 callers",
    "work-1": "run handlers, 1 worker",
    "work-64": HANDLERS,
}


@dataclass
class Run:
    """One run of all measurements. Each round adds a sample to every cell."""

    program: Path
    folder: Path
    is_trial: bool
    relay: Table = field(default_factory=Table)
    queries: Table = field(default_factory=lambda: Table("p50, ms"))
    coordination: Table = field(default_factory=Table)
    libraries: Table = field(default_factory=lambda: Table("jobs/s"))

    @property
    def corpus(self) -> Path:
        return self.folder / "corpus.jsonl"

    def sized(self, full: float) -> str:
        """A count or a duration, which a trial divides by 25."""
        return f"{full / 25 if self.is_trial else full:g}"

    def esker(self, engine: str, server: str | None) -> None:
        def on_new_store(*arguments: object) -> Any:
            with harness.new_store(self.program, self.folder, server) as store:
                return store.run("bench", *arguments)

        self.ingest(engine, on_new_store)
        with harness.new_store(self.program, self.folder, server) as store:
            seconds = store.seconds("import", self.corpus)
            self.relay.add("import, events/s", engine, int(self.sized(100_000)) / seconds)
            store.run("reindex")
            store.vacuum()
            shapes = store.run("bench", *self.query(), "--search")["shapes"]
            self.add_queries(engine, shapes, queries.TITLES | queries.SEARCH_TITLES)
            self.screens(engine, lambda *arguments: store.run("bench", *arguments))
        self.live(engine, on_new_store)
        if engine == SQLITE:
            self.attacks(engine, on_new_store)
        self.queues_and_streams(engine, on_new_store)

    def peer(self, name: str, url: str, command: str) -> None:
        def bench(*arguments: object) -> Any:
            return json.loads(harness.run(self.program, "bench", *arguments, "--url", url, "--json", cwd=self.folder))

        with harness.peer(self.folder, url, command) as pid:
            self.ingest(name, bench)
            shapes = bench(*self.query())["shapes"] + bench(*self.query(), "--only", queries.RECONCILIATION)["shapes"]
            self.add_queries(name, shapes, queries.TITLES)
            self.screens(name, lambda *arguments: bench(*arguments, "--pid", pid))
        with harness.peer(self.folder, url, command):
            self.live(name, bench)

    def ingest(self, column: str, bench: Bench) -> None:
        figures = bench("ingest", "--corpus", self.corpus)
        # The corpus has a few events that others replace or delete. A relay that refuses more does less work.
        if figures["accepted"] < 0.95 * int(self.sized(100_000)):
            sys.exit(f"{column} refused too many events; raise its limits: {figures['refused']}")
        latency = figures["latency_ms"]
        self.relay.add(INGEST, column, figures["ok_per_second"])
        self.relay.add("time to `OK` under this load, p50 / p99, ms", column, latency["p50"], latency["p99"])

    def query(self) -> list[object]:
        return ["query", "--corpus", self.corpus, "--seconds", self.sized(0.25)]

    def add_queries(self, column: str, shapes: list[Any], titles: dict[str, str]) -> None:
        for row, (first, again) in queries.latencies(shapes, titles).items():
            self.queries.add(row, f"{column}, first", first)
            self.queries.add(row, f"{column}, again", again)

    def screens(self, column: str, bench: Bench) -> None:
        figures = bench("app", "--corpus", self.corpus, "--seconds", self.sized(3))
        self.relay.add("first screen of one user, p50, ms", column, figures["alone"]["p50_ms"])
        self.relay.add(SCREENS, column, figures["together"]["screens_per_second"])
        self.relay.add("the relay's CPU time per screen, ms", column, figures["together"]["relay_cpu_ms"])

    def live(self, column: str, bench: Bench) -> None:
        crowd = ["--subscriptions", self.sized(100_000), "--connections", self.sized(5_000)]
        fanout = bench("fanout", *crowd, "--messages", self.sized(200))
        row = "delivery among 100,000 subscriptions, p50 / p99, ms"
        self.relay.add(row, column, fanout["p50_ms"], fanout["p99_ms"])
        broadcast = bench("broadcast", "--connections", self.sized(10_000))
        self.relay.add(BROADCAST, column, broadcast["deliveries_per_second"])
        if fanout["bytes_per_connection"] is not None:
            for unit in ("connection", "subscription"):
                self.relay.add(f"memory per {unit}, KB", column, fanout[f"bytes_per_{unit}"] / 1000)

    def attacks(self, column: str, bench: Bench) -> None:
        attacks = bench("hostile", "--seconds", self.sized(1), "--events", self.sized(30_000))["attacks"]
        for action in ("publish", "query"):
            worst = (max(attack[f"{action}_ms"][rank] for attack in attacks) for rank in ("p50", "p99"))
            self.relay.add(f"a {action} during the worst attack, p50 / p99, ms", column, *worst)

    def queues_and_streams(self, column: str, bench: Bench) -> None:
        seconds = ["--seconds", self.sized(1)]
        figures = bench("queue", *seconds, "--waiting", self.sized(50_000), "--depths", 100)["figures"]
        figures += bench("stream", *seconds, "--events", self.sized(100_000))["figures"]
        rates = {figure["name"]: figure["per_second"] for figure in figures}
        for name, row in RATES.items():
            # The table of job libraries has these figures for PostgreSQL.
            if column != POSTGRES or name not in LIBRARY_RATES.values():
                self.coordination.add(row, column, rates[name])
        depths = bench("queue", *seconds, "--among", "ready", "--depths", f"1000,{self.sized(100_000)}")["figures"]
        row = "one claim among 1,000 / 100,000 ready jobs, p50, ms"
        self.coordination.add(row, column, *(figure["p50_ms"] for figure in depths))
        wake = bench("wake", *seconds, "--messages", self.sized(300))
        self.coordination.add("waking another process, p50 / p99, ms", column, wake["p50_ms"], wake["p99_ms"])

    def job_libraries(self, server: str, rounds: int) -> None:
        out = self.folder / "libraries.jsonl"
        manifest = ROOT / "benchmarks/compare/Cargo.toml"
        command = ["cargo", "run", "--release", "--locked", "--manifest-path", manifest, "--"]
        chosen = ["--table=Job libraries on Postgres", *(f"--only={name}" for name in LIBRARY_RATES)]
        effort = [f"--rounds={rounds}", "--seconds=1"]
        harness.run(*command, *chosen, *effort, f"--postgres={server}/postgres", "--out", out)
        for sample in map(json.loads, out.read_text().splitlines()):
            self.libraries.add(LIBRARY_RATES[sample["figure"]], sample["contender"], sample["value"])
        for row in LIBRARY_RATES.values():
            for column in self.libraries.columns:
                if len(self.libraries.rows.get(row, {}).get(column, [])) < rounds:
                    sys.exit(f"{column} failed at `{row}`; run benchmarks/compare to see why")

    def write(self, root: Path, method: str) -> None:
        jobs = {"coordination": self.coordination, "libraries": self.libraries}
        blocks = {name: table.markdown() for name, table in jobs.items() if table.rows}
        pages.write_blocks(root, {"machine": method, **blocks}, pages.BENCHMARKS_PAGE)

        # This page comes last, because the script exits if it has grown too long.
        blocks = {"machine": method, "relay": self.relay.markdown(), "queries": self.queries.markdown()}
        pages.write_blocks(root, blocks, pages.RELAY_PAGE)


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument(
        "--peer",
        nargs=3,
        metavar=("NAME", "URL", "COMMAND"),
        help="measure another relay too; the shell command runs in an empty folder, and must end with `exec`",
    )
    parser.add_argument(
        "--trial", action="store_true", help="check this script: one small round without job libraries; needs --root"
    )
    args = parser.parse_args()
    if args.trial and args.root.resolve() == ROOT:
        parser.error("the figures of --trial mean nothing; name a copy of the checkout with --root")
    rounds = 1 if args.trial else 3
    program = harness.build(args.program)
    with harness.scratch(args.folder) as folder, harness.postgres(folder) as server:
        run = Run(program, folder, args.trial)
        # Other relays refuse old events.
        harness.run(program, "bench", "corpus", "--events", run.sized(100_000), "--end=now", run.corpus, cwd=folder)
        for _ in range(rounds):
            run.esker(SQLITE, None)
            run.esker(POSTGRES, server)
            if args.peer:
                run.peer(*args.peer)
        if not args.trial:
            run.job_libraries(server, rounds)
        version = harness.run(program, "--version").split()[-1]
        machine = harness.describe_machine(folder)
        run.write(args.root, f"Esker {version} and PostgreSQL {harness.postgres_version()} ran on {machine}.")


if __name__ == "__main__":
    main()
