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

SIZES = (10_000, 100_000)
RUNS = 5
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


def start_seconds(store: harness.Store, members: int) -> float:
    fill(store, members)
    # The first relay gives the records their checksums.
    last = ["stream", "read", "relay.settings", "--after", 2 * members + 1, "--limit", 1]
    with relay(store):
        while store.run(*last)["key"] is None:
            time.sleep(0.5)
    times = []
    for _ in range(RUNS):
        began = time.monotonic()
        with relay(store):
            times.append(time.monotonic() - began)
    return statistics.median(times)


def main() -> None:
    arguments = harness.options(__doc__).parse_args()
    program = harness.build(arguments.program)
    seconds = []
    for members in SIZES:
        with harness.new_store(program, arguments.folder, None) as store:
            seconds.append(start_seconds(store, members))
        print(f"{members:,} members: {seconds[-1]:.2f} s")
    if seconds[1] > MOST * seconds[0]:
        sys.exit(f"ten times the members take more than {MOST} times as long")


if __name__ == "__main__":
    main()
