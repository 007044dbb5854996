#!/usr/bin/env python3
"""Measures an outsider's requests on a relay without rooms, and on one that also has as many events in private rooms.

Fails if one of them takes more than twice as long there.
"""

import hashlib
import json
import random
import shutil
import socket
import statistics
import sys
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import harness
import pages
from harness import POSTGRES, SQLITE

ROOMS = [f"room-{number}" for number in range(20)]
ROOMS_ON = ["-s", "rooms.enabled=true"]
ROUNDS = 41
MOST = 2
# In the corpus, this word is in some 300 of a million events. Every 25th private event has it.
WORD = "wenshdor"
# A message of NIP-77 that says that the client has one other event.
NEGENTROPY = "61000001" + "00" * 16


class Client:
    """A WebSocket that does not parse events, so that its own time stays small."""

    def __init__(self, address: str) -> None:
        host, port = address.split(":")
        self.socket = socket.create_connection((host, int(port)))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        upgrade = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13"
        request = f"GET / HTTP/1.1\r\nHost: {address}\r\n{upgrade}\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n"
        self.socket.sendall(request.encode())
        self.read_to(b"\r\n\r\n")

    def send(self, *message: object) -> None:
        text = json.dumps(message).encode()
        length = bytes([0x80 | len(text)]) if len(text) < 126 else b"\xfe" + len(text).to_bytes(2, "big")
        self.socket.sendall(b"\x81" + length + bytes(4) + text)

    def read_to(self, mark: bytes) -> bytes:
        parts, tail = [], b""
        while mark not in tail or mark.startswith(b"[") and not tail.endswith(b"]"):
            parts.append(self.socket.recv(1 << 20))
            tail = tail[-4096:] + parts[-1]
            if not parts[-1] or b'["CLOSED"' in tail or b'["NEG-ERR"' in tail:
                sys.exit(f"the relay refused a request: {tail[-300:]!r}")
        return b"".join(parts)

    def ask(self, verb: str, wanted: dict[str, Any]) -> tuple[float, bytes]:
        """The milliseconds until the whole answer is there, and the answer."""
        began = time.perf_counter()
        self.send(verb, "s", wanted, *([NEGENTROPY] if verb == "NEG-OPEN" else []))
        answer = self.read_to({"REQ": b'["EOSE"', "COUNT": b'["COUNT"', "NEG-OPEN": b'["NEG-MSG"'}[verb])
        return 1000 * (time.perf_counter() - began), answer


@contextmanager
def relay(store: harness.Store, *settings: str) -> Iterator[Client]:
    with harness.serve(store, *settings) as running:
        yield Client(running.url.removeprefix("ws://"))


def write_private(corpus: Path, file: Path, count: int) -> tuple[list[str], list[str]]:
    """Writes events by the corpus's authors, half of them newer than it. Returns these, the busiest first, and some ids."""
    with corpus.open() as lines:
        sample = [json.loads(line) for line, _ in zip(lines, range(20_000), strict=False)]
    authors = [author for author, _ in Counter(event["pubkey"] for event in sample).most_common(1000)]
    texts = [event["content"] for event in sample if event["kind"] == 1]
    chance, last = random.Random(1), ""
    with file.open("w") as out:
        for number in range(count):
            kind = chance.choice([9, 9, 9, 9, 9, 1, 11, 7, 7, 1111]) if last else 9
            author, other = (authors[int(len(authors) * chance.random() ** 3)] for _ in range(2))
            is_answer = kind in (7, 1111)
            tags = [["e", last] if is_answer else ["h", chance.choice(ROOMS)], ["p", other], ["t", "nostr"]]
            content = chance.choice(texts) + (f" {WORD}" if number % 25 == 0 else "")
            fields = [author, sample[0]["created_at"] + 4 * number, kind, tags, content]
            text = json.dumps([0, *fields], separators=(",", ":"), ensure_ascii=False)
            own = hashlib.sha256(text.encode()).hexdigest()
            event = dict(zip(["pubkey", "created_at", "kind", "tags", "content"], fields, strict=True))
            out.write(json.dumps({"id": own, **event, "sig": "0" * 128}) + "\n")
            last = last if is_answer else own
    return authors, [event["id"] for event in sample if event["kind"] == 1][:50]


def shapes(authors: list[str], notes: list[str]) -> dict[str, tuple[str, dict[str, Any]]]:
    busy = authors[5]
    return {
        "the newest 100 events": ("REQ", {"limit": 100}),
        "the newest 100 notes": ("REQ", {"kinds": [1], "limit": 100}),
        "a feed of 300 authors": ("REQ", {"kinds": [1, 6], "authors": authors[:300], "limit": 100}),
        "an author's events": ("REQ", {"authors": [busy], "limit": 100}),
        "notifications": ("REQ", {"kinds": [1, 7, 1111], "#p": [busy], "limit": 100}),
        "a hashtag": ("REQ", {"#t": ["nostr"], "limit": 100}),
        "50 ids": ("REQ", {"ids": notes}),
        "a kind that only rooms have": ("REQ", {"kinds": [9], "limit": 100}),
        "`COUNT` of everything": ("COUNT", {}),
        "`COUNT` of followers": ("COUNT", {"kinds": [3], "#p": [authors[0]]}),
        "`COUNT` of an author's events": ("COUNT", {"authors": [busy]}),
        "search for a word that is frequent in rooms": ("REQ", {"search": WORD, "limit": 20}),
        "`NEG-OPEN` for everything": ("NEG-OPEN", {}),
        "`NEG-OPEN` for an author": ("NEG-OPEN", {"authors": [busy]}),
    }


def copy(source: harness.Store, target: harness.Store) -> None:
    if source.url == target.url:
        shutil.copy(source.folder / source.url, target.folder)
        return
    (server, original), (_, name) = source.url.rsplit("/", 1), target.url.rsplit("/", 1)
    for statement in (f"DROP DATABASE {name}", f"CREATE DATABASE {name} TEMPLATE {original} STRATEGY FILE_COPY"):
        harness.run(harness.postgres_program("psql"), "-Xqc", statement, f"{server}/postgres")


def measure(
    plain: harness.Store, rooms: harness.Store, events: int, engine: str, table: pages.Table, upgrade: pages.Table
) -> float:
    """Adds an engine's columns to both tables, and returns its largest ratio."""
    corpus, private = plain.folder / "corpus.jsonl", plain.folder / "private.jsonl"
    harness.run(plain.program, "bench", "corpus", "--unsigned", "--events", events, corpus)
    authors, notes = write_private(corpus, private, events)
    plain.run("import", "--no-verify", corpus)
    corpus.unlink()
    copy(plain, rooms)
    rooms.run("import", "--no-verify", "--include-private", private)
    private.unlink()
    seconds = sum(rooms.seconds("room", "adopt", room, "--admin", authors[0], *ROOMS_ON) for room in ROOMS)
    upgrade.add("giving the stored events their audiences", engine, seconds)
    for store in (plain, rooms):
        store.run("reindex")
        store.vacuum()
    worst = 0.0
    with harness.cached(plain.folder, rooms.folder), relay(plain) as without, relay(rooms, *ROOMS_ON) as beside:
        for name, (verb, wanted) in shapes(authors, notes).items():
            rounds = [[client.ask(verb, wanted) for client in (without, beside)] for _ in range(ROUNDS)]
            if b'["h","room-' in rounds[0][1][1]:
                sys.exit(f"an outsider got an event of a private room with {name}")
            alone, together = (statistics.median(taken for taken, _ in own) for own in zip(*rounds, strict=True))
            table.add(name, f"{engine}, with rooms", together)
            table.add(name, f"{engine}, without", alone)
            worst = max(worst, together / alone)
    return worst


def main() -> None:
    parser = harness.options(__doc__)
    parser.add_argument("--events", type=int, default=1_000_000, help="the public events, and the private ones")
    parser.add_argument("--only", choices=[SQLITE, POSTGRES], help="measure one engine, and change no page")
    args = parser.parse_args()
    program = harness.build(args.program)
    table = pages.Table("p50, ms")
    upgrade = pages.Table("once, s")
    worst = 0.0
    with harness.postgres(args.folder) as server:
        for engine in [args.only] if args.only else [SQLITE, POSTGRES]:
            url = server if engine == POSTGRES else None
            with (
                harness.new_store(program, args.folder, url) as plain,
                harness.new_store(program, args.folder, url) as rooms,
            ):
                worst = max(worst, measure(plain, rooms, args.events, engine, table, upgrade))
    text = f"{table.markdown()}\n\n{upgrade.markdown()}"
    print(text)
    if not args.only:
        pages.write_blocks(args.root, {"rooms": text}, pages.BENCHMARKS_PAGE)
    if worst > MOST:
        sys.exit(f"a request takes {worst:.1f} times as long beside rooms")


if __name__ == "__main__":
    main()
