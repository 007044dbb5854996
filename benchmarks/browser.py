#!/usr/bin/env python3
"""Measures a relay with a million events as a browser sees it, and rewrites those tables and the chart."""

import shlex
import sys
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import chart
import harness
import pages
from harness import Relay, Store
from pages import Table

ROUNDS = 3
TITLES = {f"the same while others write, {count}": f"feed of {count} quiet authors" for count in (100, 300)}
# The manual shows these shapes of queries, and relay.md the others.
MAIN_SHAPES = {
    "feed of 100 authors, limit 100",
    "profile, limit 50",
    "thread",
    "notifications, limit 100",
    "reactions and replies to 100 notes",
    "20 articles by author and name",
    "50 random ids",
    "COUNT of a popular author's followers",
}
# The store remembers the community's limits, so the other relays on it must lift them.
OPEN = ["--set", "policy.readers=all", "--set", "rooms.enabled=false"]
# Esker's columns, each with its arguments for `bench app`.
SET_UPS = {"Esker": OPEN, "smallest": [*OPEN, "--set", "relay.compression=smallest"], "community": ["--community"]}


@dataclass
class Comparison:
    """Esker's store and the running peers, which hold the same corpus."""

    store: Store
    corpus: Path
    peers: dict[str, Relay]

    def queries(self) -> tuple[Table, Table]:
        """Sends newly drawn filters, with and without compression. Returns the main shapes and the others."""
        command = ["query", "--corpus", self.corpus, *(f"--peer={peer.url}" for peer in self.peers.values())]
        with harness.serve(self.store) as relay:
            # This fills the caches with the results of other filters.
            self.store.bench(relay, *command, "--fresh=1")
            compressed = self.store.bench(relay, *command, "--fresh=2", "--browser")["shapes"]
            plain = self.store.bench(relay, *command, "--fresh=3")["shapes"]
        main_shapes, other_shapes = Table("p50, ms"), Table("p50, ms")
        for mode, runs in {"compressed": compressed, "plain": plain}.items():
            for run in runs:
                title = TITLES.get(run["shape"], run["shape"])
                table = main_shapes if title in MAIN_SHAPES else other_shapes
                own = run["relays"][0]["events"]
                for name, figures in zip(["Esker", *self.peers], run["relays"], strict=True):
                    # Relays differ in whether hidden events use up the limit.
                    if abs(own - figures["events"]) > 0.15 * own:
                        sys.exit(f"{run['shape']}: {name} returned {figures['events']} events, and Esker {own}")
                    table.add(title, f"{name}, {mode}", figures["p50_ms"])
        return main_shapes, other_shapes

    def add_screens(self, table: Table, seconds: float) -> None:
        """Measures one round. Each of Esker's columns starts a new relay, whose own caches are empty."""
        # New notes would change the answers of later rounds, and of one relay more than of the other.
        app = ["app", "--browser", "--corpus", self.corpus, "--notes=0", f"--seconds={seconds}"]
        columns = {name: self.store.run("bench", *app, *flags) for name, flags in SET_UPS.items()}
        columns |= {name: self.store.bench(peer, *app, "--pid", peer.pid) for name, peer in self.peers.items()}
        for column, figures in columns.items():
            table.add(chart.SCREENS, column, figures["together"]["screens_per_second"])
            table.add("first screen of one user, p50, ms", column, figures["alone"]["p50_ms"])
            table.add("the relay's CPU time per screen, ms", column, figures["together"]["relay_cpu_ms"])
            table.add("KB on the wire per screen", column, figures["alone"]["bytes"] / 1000)

    def add_ingest(self, table: Table, events: int) -> None:
        """Measures all rounds. One more comes first, because the first write merges the newly built search index."""
        with harness.serve(self.store, *OPEN) as own:
            for number in range(ROUNDS + 1):
                for column, relay in {"Esker": own, **self.peers}.items():
                    figures = self.store.bench(
                        relay, "ingest", f"--events={events}", f"--seed={2 + number}", "--end=now"
                    )
                    if figures["accepted"] < 0.95 * events:
                        sys.exit(f"{column} refused too many events; raise its limits: {figures['refused']}")
                    relay.wait_until_idle()
                    if number > 0:
                        table.add(chart.INGEST, column, figures["ok_per_second"])

    def measure(self, root: Path, events: int, seconds: float) -> None:
        table = Table()
        with harness.cached(self.store.folder, *(peer.folder for peer in self.peers.values())):
            main_shapes, other_shapes = (shapes.markdown() for shapes in self.queries())
            print(main_shapes, other_shapes, sep="\n\n", file=sys.stderr)
            for _ in range(ROUNDS):
                self.add_screens(table, seconds)
            self.add_ingest(table, max(1000, events // 50))
        machine = f"Measured on {harness.describe_machine(self.store.folder)}."
        pages.write_blocks(root, {"browser": f"{table.markdown()}\n\n{machine}", "fresh": main_shapes})
        pages.write_blocks(root, {"fresh": other_shapes}, pages.RELAY_PAGE)
        chart.write(root)


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument(
        "--peer",
        nargs=3,
        metavar=("NAME", "URL", "COMMAND"),
        help="another relay; its shell command runs in an empty folder, imports the file $CORPUS, and ends with `exec`",
    )
    parser.add_argument("--events", type=int, default=1_000_000, help="the size of the corpus")
    parser.add_argument("--seconds", type=float, default=3, help="the duration of each measurement of first screens")
    args = parser.parse_args()
    program = harness.build(args.program)
    with ExitStack() as stack:
        store = stack.enter_context(harness.new_store(program, args.folder, None))
        corpus = store.folder / "corpus.jsonl"
        sizes = [f"--events={args.events}", f"--authors={max(400, args.events // 200)}"]
        harness.run(program, "bench", "corpus", *sizes, "--end=now", corpus, cwd=store.folder)
        store.run("import", "--no-verify", corpus)
        store.run("reindex")
        peers = {}
        if args.peer:
            name, url, command = args.peer
            command = f"CORPUS={shlex.quote(str(corpus))}; {command}"
            peers[name] = Relay(url, stack.enter_context(harness.peer(args.folder, url, command, start_seconds=3600)))
        Comparison(store, corpus, peers).measure(args.root, args.events, args.seconds)


if __name__ == "__main__":
    main()
