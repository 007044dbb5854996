"""Esker's package for Python, on SQLite or PostgreSQL. The process of its worker loads this script too."""

import os
import signal
import sqlite3
from collections.abc import Callable
from typing import Any

import esker
import workloads
from workloads import BATCH, FILLER, FILLER_EVENTS, JOB_COUNTER, PAYLOAD, URL, WORKLOAD, Call

IS_POSTGRES = URL.startswith("postgres://")

app = esker.App(URL, capacity=BATCH)


def handle(**payload: Any) -> None:
    if not JOB_COUNTER.count(payload):
        os.kill(os.getppid(), signal.SIGTERM)


async def handle_concurrently(**payload: Any) -> None:
    handle(**payload)


task: esker.Task[..., Any]
if WORKLOAD == "work-batch":
    task = app.task(name="jobs", prefetch=BATCH)(handle_concurrently)
else:
    # With several attempts, the worker would claim these short jobs many at a time.
    task = app.task(name="jobs", max_attempts=1 if WORKLOAD == "work" else 3)(handle)


def connect() -> Any:
    """A connection of the app."""
    if IS_POSTGRES:
        import psycopg

        return psycopg.connect(URL)

    connection = sqlite3.connect(URL, timeout=60, check_same_thread=False)
    esker.prepare_sqlite(connection)
    connection.execute("PRAGMA synchronous = FULL")
    return connection


class Esker(workloads.JobContender):
    def __init__(self) -> None:
        if not workloads.is_first_process():
            return

        app.migrate()
        self.connection = connect()
        id_type = "bigint GENERATED ALWAYS AS IDENTITY" if IS_POSTGRES else "integer"
        self.connection.execute(f"CREATE TABLE orders (id {id_type} PRIMARY KEY, item text)")
        self.connection.commit()

        # This also starts the package's process.
        app.notify("started")
        for _ in range(0 if IS_POSTGRES else FILLER_EVENTS):
            app.publish("filler", FILLER)

    def publish(self) -> None:
        app.publish("orders", PAYLOAD)

    def publish_batch(self) -> None:
        app.publish_many("orders", [PAYLOAD] * BATCH, connection=self.connection)
        self.connection.commit()

    def transaction(self, work: Call) -> Call:
        connection = connect()
        publish = app.publish_at_commit if WORKLOAD.endswith("at-commit") else app.publish

        def order() -> None:
            connection.execute("INSERT INTO orders (item) VALUES ('tea')")
            publish("orders", PAYLOAD, connection=connection)
            work()
            connection.commit()

        return order

    def count_events(self) -> int:
        return app.newest_offset("orders")

    def follow(self, on_event: Callable[[Any], bool]) -> None:
        with app.subscribe("orders") as events:
            for event in events:
                if not on_event(event.payload):
                    return

    def notify(self) -> None:
        app.notify("news")

    def listen(self, on_wake: Call) -> None:
        with app.listen("news") as listener:
            on_wake()
            while listener.wait():
                on_wake()

    def lock_and_release(self) -> None:
        with app.lock("report"):
            pass

    def enqueue(self) -> None:
        task.enqueue(**PAYLOAD)

    def enqueue_batch(self) -> None:
        task.enqueue_many([PAYLOAD] * BATCH)

    def count_jobs(self) -> int:
        table = "esker.jobs" if IS_POSTGRES else "esker_jobs"
        return int(self.connection.execute(f"SELECT count(*) FROM {table}").fetchone()[0])

    def work(self) -> None:
        app.work("--processes=1")


if __name__ == "__main__":
    workloads.run(Esker())
    app.close()
