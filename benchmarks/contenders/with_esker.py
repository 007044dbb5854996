"""Esker's package for Python. psycopg is imported late, so that the worker's processes start without it."""

import asyncio
import json
import os
import sqlite3
from contextlib import closing

import esker
from contender import COMMAND, NAMES, STEPS, TASKS, TUNED, URL, marks, nothing, ping, started, timed

CAPACITY = 1000


async def work(mark: bool) -> None:
    started(mark)
    for step in range(STEPS):
        await esker.async_job().step(str(step), nothing)


app = esker.App(URL, capacity=CAPACITY) if TUNED else esker.App(URL)
tasks = [app.task(name=name, prefetch=CAPACITY)(work) if TUNED else app.task(name=name)(started) for name in NAMES]


def fill() -> None:
    """Uses SQL that every release has, so that a baseline gets the same jobs."""
    rows = [(NAMES[number % TASKS], json.dumps({"mark": mark})) for number, mark in enumerate(marks())]
    if URL.startswith("postgres://"):
        import psycopg

        with psycopg.connect(URL) as connection:
            statement = "SELECT esker.enqueue_job(job->>0, job->>1) FROM json_array_elements(%s) job"
            connection.execute(statement, [json.dumps(rows)])
    else:
        with closing(sqlite3.connect(URL)) as database, database:
            database.executemany("INSERT INTO esker_enqueue_job (queue, payload) VALUES (?, ?)", rows)


def fill_with_unique_keys() -> None:
    batch = [{"mark": mark} for mark in marks()]
    tasks[0].enqueue_many(batch, options=[{"unique_key": str(number)} for number in range(len(batch))])


def bulk() -> None:
    batch = [{"mark": mark} for mark in marks()]
    tasks[0].enqueue_many(batch)
    with timed():
        tasks[0].enqueue_many(batch)


def bulk_in_transaction() -> None:
    import psycopg

    batch = [{"mark": mark} for mark in marks()]
    with psycopg.connect(URL) as connection:
        with connection.transaction():
            tasks[0].using(connection).enqueue_many(batch)
        with timed(), connection.transaction():
            tasks[0].using(connection).enqueue_many(batch)


async def send_pings() -> None:
    import psycopg

    async with await psycopg.AsyncConnection.connect(URL, autocommit=True) as connection:
        await ping(lambda: tasks[0].using(connection).aenqueue(True))


if __name__ == "__main__":
    if COMMAND == "work":
        app.work()
    elif COMMAND == "ping":
        asyncio.run(send_pings())
    else:
        app.migrate()
        has_keys = os.environ.get("BENCHMARK_VARIANT") == "unique keys"
        {"fill": fill_with_unique_keys if has_keys else fill, "bulk": bulk, "bulk-in": bulk_in_transaction}[COMMAND]()
