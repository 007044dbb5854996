"""Clients that use the cluster all the time, and record what it answers."""

import hashlib
import itertools
import json
import os
import threading
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

import esker  # type: ignore[import-not-found]
import websocket  # type: ignore[import-not-found]
from deployment import PASSWORD, RELAY_PORT, RELAYS, get, url_for

# With 1 as the secret key and as the nonce, a Schnorr signature needs no arithmetic on the curve.
GENERATOR = "79be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798"
ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
CHALLENGE_TAG = hashlib.sha256(b"BIP0340/challenge").digest()

# Debian 12's client takes this close code for a protocol error.
TRY_AGAIN_LATER = 1013
websocket._abnf.VALID_CLOSE_STATUS += (TRY_AGAIN_LATER,)

PAUSE = 0.5
# The worker that bypasses HAProxy claims every single job first. A burst exceeds its two processes.
JOBS_IN_BURST = 6
CONNECTION_ERRORS = (OSError, websocket.WebSocketException)


def signed_note(content: str) -> dict[str, Any]:
    now = int(time.time())
    digest = hashlib.sha256(json.dumps([0, GENERATOR, now, 1, [], content], separators=(",", ":")).encode()).digest()
    challenge = hashlib.sha256(2 * CHALLENGE_TAG + 2 * bytes.fromhex(GENERATOR) + digest).digest()
    signature = f"{GENERATOR}{(1 + int.from_bytes(challenge)) % ORDER:064x}"
    fields = {"pubkey": GENERATOR, "created_at": now, "kind": 1, "tags": [], "content": content}
    return fields | {"id": digest.hex(), "sig": signature}


def exchange(url: str, seconds: float, request: list[Any], last: tuple[str, ...]) -> list[list[Any]]:
    """Sends a request on a new connection, and returns the messages up to one of the `last` types."""
    with closing(websocket.create_connection(url, timeout=seconds)) as socket:
        socket.send(json.dumps(request))
        messages: list[list[Any]] = []
        while not messages or messages[-1][0] not in last:
            if not (text := socket.recv()):
                raise ConnectionResetError
            messages.append(json.loads(text))
        return messages


@dataclass(frozen=True)
class Attempt:
    began: float
    ended: float
    succeeded: bool


class Probe:
    """Repeats a request in a thread. If the thread crashes, its outage never ends, and the run fails."""

    def __init__(self, request: Callable[[], bool], pause: float = PAUSE) -> None:
        self.attempts: list[Attempt] = []
        threading.Thread(target=self._repeat, args=(request, pause), daemon=True).start()

    def _repeat(self, request: Callable[[], bool], pause: float) -> None:
        while True:
            began, succeeded = time.monotonic(), False
            with suppress(esker.Error, *CONNECTION_ERRORS):
                succeeded = request()
            self.attempts.append(Attempt(began, time.monotonic(), succeeded))
            time.sleep(pause)

    def works_since(self, moment: float) -> bool:
        return any(attempt.succeeded and attempt.began > moment for attempt in self.attempts[-1:])

    def gaps(self, start: float, end: float) -> list[tuple[float, float]]:
        """The periods between successes."""
        successes = [attempt.ended for attempt in self.attempts if attempt.succeeded and start < attempt.ended < end]
        return list(itertools.pairwise([start, *successes, end]))

    def outage(self, start: float, end: float) -> float:
        return max(last - first for first, last in self.gaps(start, end))


class Subscriber:
    """One subscription to new events. It does not reconnect."""

    def __init__(self, relay: str) -> None:
        self.received: set[str] = set()
        self.has_ended = False
        self.close_code: int | None = None
        self._socket = websocket.create_connection(f"ws://{relay}:{RELAY_PORT}", timeout=30)
        self._socket.send(json.dumps(["REQ", "live", {"kinds": [1], "limit": 0}]))
        while json.loads(self._socket.recv())[0] != "EOSE":
            pass
        self._socket.settimeout(None)
        threading.Thread(target=self._receive, daemon=True).start()

    def _receive(self) -> None:
        with suppress(*CONNECTION_ERRORS):
            opcode, data = self._socket.recv_data()
            while opcode != websocket.ABNF.OPCODE_CLOSE:
                if (message := json.loads(data))[0] == "EVENT":
                    self.received.add(message[2]["id"])
                opcode, data = self._socket.recv_data()
            self.close_code = int.from_bytes(data[:2])
        self.has_ended = True

    def close(self) -> None:
        self._socket.abort()


class Traffic:
    def __init__(self) -> None:
        os.environ["DATABASE_URL"] = url_for("app", "app").replace("@", f":{PASSWORD}@")
        from effect_tasks import record

        self._task = record
        self._numbers = itertools.count()
        self.events: list[tuple[str, float]] = []
        """The id of each event that got `OK`, and when it was sent."""
        self.jobs: list[tuple[int, float]] = []
        """The number of each job whose enqueue returned, and when it did."""
        self.stale_reads: list[str] = []

        # A visitor gives up soon and lets HAProxy choose again. The relays' own clients wait for every late `OK`.
        self.probes = {"visitor": Probe(partial(self._publish, "ws://proxy", 3)), "enqueue": Probe(self._enqueue)}
        self.new_writes: dict[str, Probe] = {}
        """These give up soon too, so they tell whether a relay stores any event while one write hangs."""
        self.health_checks: dict[tuple[str, str], Probe] = {}
        for relay in RELAYS:
            url = f"ws://{relay}:{RELAY_PORT}"
            self.probes[f"{relay} write"] = Probe(partial(self._publish, url, 120))
            self.probes[f"{relay} read"] = Probe(partial(self._read, url))
            self.new_writes[relay] = Probe(partial(self._publish, url, 3), pause=1)
            for path in ("/healthz", "/readyz"):
                self.health_checks[relay, path] = Probe(partial(self._is_healthy, relay, path), pause=1)

    def _publish(self, url: str, seconds: float) -> bool:
        event, sent = signed_note(f"note {next(self._numbers)}"), time.monotonic()
        is_accepted: bool = exchange(url, seconds, ["EVENT", event], ("OK",))[-1][2]
        if is_accepted:
            self.events.append((event["id"], sent))
        return is_accepted

    def _read(self, url: str) -> bool:
        """Asks for the newest event that any relay has acknowledged."""
        if not self.events:
            return False
        newest, _ = self.events[-1]
        types = [message[0] for message in exchange(url, 120, ["REQ", "r", {"ids": [newest]}], ("EOSE", "CLOSED"))]
        if "EOSE" in types and "EVENT" not in types:
            self.stale_reads.append(f"{url} did not return the acknowledged event {newest}")
        return "EOSE" in types

    def _enqueue(self) -> bool:
        for number in itertools.islice(self._numbers, JOBS_IN_BURST):
            self._task.enqueue(number)
            self.jobs.append((number, time.monotonic()))
        return True

    @staticmethod
    def _is_healthy(relay: str, path: str) -> bool:
        # This is the manual's `timeout check`.
        return get(relay, RELAY_PORT, path, seconds=6)[0] == 200
