#!/usr/bin/env python3
"""Measures a relay's start with 10,000 and with 100,000 members who hold a role. Fails if it grows faster than they do."""

import hashlib
import http.client
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import harness

FEW = 10_000
MANY = 100_000
ROUNDS = 9
MOST = 12


def change(subject: str, entry: str, value: str) -> str:
    record = {"subject": subject, "entry": entry, "value": {value: ""}, "by": "", "at": int(time.time())}
    return json.dumps({"change": record})


def fill(store: harness.Store, members: int) -> None:
    """Writes the records that `esker allow` and `esker role grant` would, in one command."""
    records = [change("role", "guest", "text"), change("right", "guest createclaim", "allowed")]
    for number in range(members):
        key = hashlib.sha256(str(number).encode()).hexdigest()
        records += [change("author", key, "allowed"), change("right", f"{key} guest", "allowed")]
    command = [str(store.program), "stream", "publish", "relay.settings", "--lines"]
    text = "\n".join(records)
    subprocess.run(command, input=text, text=True, cwd=store.folder, stdout=subprocess.DEVNULL, check=True)


@contextmanager
def relay(store: harness.Store) -> Iterator[None]:
    """Enters when a new relay has answered its first request."""
    options = ["--listen", "127.0.0.1:0", "-s", "members.enabled=true", "-s", "log.level=error"]
    command = [str(store.program), "serve", *options]
    with subprocess.Popen(command, cwd=store.folder, env=harness.ENVIRONMENT, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            connection = http.client.HTTPConnection(process.stdout.readline().decode().split("//")[1].strip("/\n"))
            connection.request("GET", "/healthz")
            connection.getresponse().read()
            yield
        finally:
            process.terminate()


def prepare(store: harness.Store, members: int) -> None:
    fill(store, members)
    # The first relay gives the records their checksums.
    last = ["stream", "read", "relay.settings", "--after", 2 * members + 1, "--limit", 1]
    with relay(store):
        while store.run(*last)["key"] is None:
            time.sleep(0.5)


def start_seconds(store: harness.Store) -> float:
    began = time.monotonic()
    with relay(store):
        return time.monotonic() - began


def main() -> None:
    arguments = harness.options(__doc__).parse_args()
    program = harness.build(arguments.program)
    with (
        harness.new_store(program, arguments.folder, None) as small,
        harness.new_store(program, arguments.folder, None) as large,
    ):
        prepare(small, FEW)
        prepare(large, MANY)
        # The sizes take turns of equal length, so that a machine whose speed changes favours neither.
        rounds = [
            (statistics.mean(start_seconds(small) for _ in range(MANY // FEW)), start_seconds(large))
            for _ in range(ROUNDS)
        ]
    few, many = (statistics.median(seconds) for seconds in zip(*rounds, strict=True))
    ratio = statistics.median(slow / fast for fast, slow in rounds)
    print(f"{FEW:,} members: {few:.2f} s; {MANY:,} members: {many:.2f} s; median ratio: {ratio:.1f}")
    if ratio > MOST:
        sys.exit(f"ten times the members take more than {MOST} times as long")


if __name__ == "__main__":
    main()
