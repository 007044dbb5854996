"""The workers' app. Each job adds a row to a table that would also take duplicates."""

import os
import time
from pathlib import Path

import esker  # type: ignore[import-not-found]
import psycopg  # type: ignore[import-not-found]

URL = os.environ["DATABASE_URL"]
app = esker.App(URL)


def pause_if_asked() -> None:
    """If the worker's folder has a file `pause`, one job renames it to `paused`, and waits until that is removed."""
    try:
        paused = Path("pause").rename("paused")
    except FileNotFoundError:
        return
    while paused.exists():
        time.sleep(0.1)


@app.task(name="record", visibility_timeout_s=10, timeout=15, max_attempts=20, backoff_base_s=1)  # type: ignore[untyped-decorator]
def record(number: int) -> None:
    with psycopg.connect(URL, connect_timeout=2) as connection:
        connection.execute("INSERT INTO effects VALUES (%s, %s)", (number, time.monotonic()))
        esker.job().ack_in(connection)
        pause_if_asked()
