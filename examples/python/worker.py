#!/usr/bin/env python3
"""Sends the mails of examples/shop, as a worker that knows nothing of Esker but its SQL.

    python3 worker.py postgres://app@localhost/shop

It needs psycopg 3.2 or newer. SQLite has no claim in SQL, so there Esker claims, and runs this for each job:

    esker queue work mails --store shop.db --exec python3 worker.py

docs/sql.md describes the SQL.
"""

import json
import os
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from psycopg import Connection
    from psycopg.rows import TupleRow

    Database = Connection[TupleRow]

QUEUE = "mails"
# A wake can be lost, so a worker looks for jobs at least this often, in seconds.
LONGEST_WAIT = 5


class PermanentError(Exception):
    """Another attempt would fail too."""


def send(payload: bytes, attempt: int) -> None:
    """Stands for a mail server. It is busy at the first mail to busy@…, and refuses what is no address."""
    mail = json.loads(payload)
    if "@" not in mail["to"]:
        raise PermanentError(f"{mail['to']} is no address")
    if mail["to"].startswith("busy@") and attempt == 1:
        raise OSError("the mail server is busy")
    print(f"mail to {mail['to']}: {mail['text']}", flush=True)


@contextmanager
def heartbeats(db: "Database", claim: tuple[int, int], seconds: float) -> Iterator[None]:
    """Renews a claim so often, until the block ends."""
    ended = threading.Event()

    def renew() -> None:
        while not ended.wait(seconds):
            db.execute("SELECT esker.heartbeat_job(%s, %s)", claim)

    thread = threading.Thread(target=renew)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def work_on_one(db: "Database") -> bool:
    """Claims a job and ends it. Returns whether there was one."""
    claim_sql = (
        "SELECT id, token, payload, attempts, claim_expires_at - esker.clock(NULL) FROM esker.claim_jobs(%s, %s)"
    )
    job = db.execute(claim_sql, (QUEUE, f"python-{os.getpid()}")).fetchone()
    if job is None:
        return False
    claim, (payload, attempt, seconds_left) = (job[0], job[1]), job[2:]
    try:
        with heartbeats(db, claim, max(seconds_left, 1) / 3):
            send(payload, attempt)
    except PermanentError as error:
        db.execute("SELECT esker.fail_job(%s, %s, %s)", (*claim, str(error)))
    except Exception as error:  # noqa: BLE001 - any other error of a handler retries its job
        db.execute("SELECT esker.retry_job(%s, %s, %s)", (*claim, repr(error)))
    else:
        db.execute("SELECT esker.ack_job(%s, %s)", claim)
    return True


def work(db: "Database", stop: threading.Event) -> None:
    """Listens, claims, and waits for a wake or for the time of the next job."""
    db.execute("SET default_transaction_isolation = 'read committed'")
    [(channel,)] = db.execute("SELECT esker.queue_channel(%s)", (QUEUE,))
    db.execute(f"LISTEN {channel}".encode())
    while not stop.is_set():
        if not work_on_one(db):
            [(seconds,)] = db.execute("SELECT esker.next_job_at(%s) - esker.exact_clock(NULL)", (QUEUE,))
            wait = LONGEST_WAIT if seconds is None else min(max(seconds, 0.05), LONGEST_WAIT)
            list(db.notifies(timeout=wait, stop_after=1))


def run(url: str) -> None:
    """Works until Ctrl-C or SIGTERM. The job that runs then is finished first."""
    import psycopg

    stop = threading.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: stop.set())
    while not stop.is_set():
        try:
            # Each claim commits by itself, before its work begins.
            with psycopg.connect(url, autocommit=True) as db:
                work(db, stop)
        except psycopg.OperationalError as error:
            # The server is away, or a claim was lost. Either way, the job runs again.
            print(error, file=sys.stderr)
            time.sleep(1)


def main() -> None:
    if len(sys.argv) == 2:
        run(sys.argv[1])
    elif "ESKER_ATTEMPT" in os.environ:
        try:
            send(sys.stdin.buffer.read(), int(os.environ["ESKER_ATTEMPT"]))
        except PermanentError as error:
            print(error, file=sys.stderr)
            sys.exit(os.EX_DATAERR)
    else:
        sys.exit(__doc__)


if __name__ == "__main__":
    main()
