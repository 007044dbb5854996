#!/usr/bin/env python3
"""Tries a built program in an empty folder: an import, a search, a hook, a backup and jobs.

    packaging/smoke.py [EMULATOR] PROGRAM

ESKER_TEST_EVENTS names the file to import. The default is a fixture of the tests.
"""

import json
import os
import re
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

FIXTURE = Path(__file__).parent.parent / "crates/esker/tests/fixtures/first-format.jsonl.zst"
MAX_WAIT_SECONDS = 300


class Esker:
    """The program under test, in its folder."""

    def __init__(self, command: list[str], folder: Path) -> None:
        self.command = [os.path.abspath(word) if os.path.exists(word) else word for word in command]
        self.folder = folder
        self.is_windows = os.name == "nt" or command[-1].endswith(".exe")
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ESKER_")}

    @contextmanager
    def start(self, *arguments: str) -> Iterator[subprocess.Popen[str]]:
        command = [*self.command, *arguments]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=pipe, encoding="utf-8") as process:
            try:
                yield process
            finally:
                process.kill()

    def run(self, *arguments: str) -> str:
        with self.start(*arguments) as process:
            output = process.communicate(timeout=MAX_WAIT_SECONDS)[0]
            expect(process.returncode == 0, f"`esker {' '.join(arguments)}` exits with 0")
            return output


def expect(holds: bool, claim: str) -> None:
    if not holds:
        sys.exit(f"failed: {claim}")


def wait_until(claim: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + MAX_WAIT_SECONDS
    while not holds():
        expect(time.monotonic() < deadline, claim)
        time.sleep(0.2)
    print(f"ok: {claim}")


def ask(port: int, message: list[object]) -> list[Any]:
    """Sends one message over a WebSocket, and returns the answers up to its EOSE, CLOSED or OK."""
    with socket.create_connection(("127.0.0.1", port), MAX_WAIT_SECONDS) as connection:
        connection.sendall(
            b"GET / HTTP/1.1\r\nHost: localhost\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        )
        stream = connection.makefile("rb")
        while stream.readline().strip():
            pass
        # One text frame with a length of 16 bits and a mask of zeros.
        text = json.dumps(message).encode().ljust(126)
        connection.sendall(b"\x81\xfe" + len(text).to_bytes(2, "big") + bytes(4) + text)
        answers: list[Any] = []
        while not answers or answers[-1][0] in ("AUTH", "EVENT"):
            length = stream.read(2)[1]
            if length >= 126:
                length = int.from_bytes(stream.read(2 if length == 126 else 8), "big")
            answers.append(json.loads(stream.read(length)))
        return answers


def query(port: int, **conditions: object) -> list[str]:
    return [answer[2]["id"] for answer in ask(port, ["REQ", "smoke", conditions]) if answer[0] == "EVENT"]


def try_relay(esker: Esker, events: Path) -> None:
    shutil.copy(events, esker.folder / "events")
    (esker.folder / "answer.json").write_text('{"kind":4321}\n')
    printer = "type" if esker.is_windows else "cat"
    hook = f"[[hook]]\nname = 'smoke'\nfilter = {{ kinds = [1] }}\nexec = '{printer} answer.json'\n"
    (esker.folder / "esker.toml").write_text(f"listen = '127.0.0.1:0'\n{hook}")
    print(f"ok: imported {json.loads(esker.run('import', '--json', 'events'))['stored']} events")
    stored = [json.loads(line) for line in esker.run("export").split("\n") if line]
    note, word = next(
        (event, word)
        for event in stored
        for word in re.findall(r" ([a-z]{5,}) ", event["content"])
        if event["kind"] == 1
    )
    # The note is published again below, so that the relay writes, flushes and runs its hook.
    esker.run("delete", json.dumps({"ids": [note["id"]]}))
    with esker.start("serve") as relay:
        assert relay.stdout
        port = int(relay.stdout.readline().rsplit(":", 1)[1])
        expect(len(query(port, limit=10)) == 10, "imported events are served")
        expect(ask(port, ["EVENT", note])[-1][2] is True, "an event is accepted")
        wait_until(f"a search for `{word}` finds it", lambda: note["id"] in query(port, search=word, limit=500))
        wait_until("a hook answers", lambda: query(port, kinds=[4321]))
        esker.run("backup", "backup.db")
    for store in ("esker.db", "backup.db"):
        esker.run("check", "--store", store)
        expect(esker.run("export", "--store", store).count("\n") == len(stored) + 1, f"{store} has every event")
    print("ok: the killed relay's store and its backup are whole")


def try_jobs(esker: Esker) -> None:
    # Any program that never ends will do.
    endless = [esker.command[-1], "serve", "--store", "memory:"] if esker.is_windows else ["sleep", "600"]
    with esker.start("queue", "work", "smoke", "--timeout", "1s", "--exec", *endless):
        esker.run("queue", "enqueue", "smoke", "job", "--attempts", "1")
        wait_until("a job that hangs is stopped", lambda: "timed out" in esker.run("queue", "dead", "smoke", "--json"))


def main() -> None:
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        esker = Esker(sys.argv[1:], Path(folder))
        try_relay(esker, Path(os.environ.get("ESKER_TEST_EVENTS", FIXTURE)))
        try_jobs(esker)


if __name__ == "__main__":
    main()
