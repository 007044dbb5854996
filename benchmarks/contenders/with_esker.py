"""Esker's package for Python."""

import asyncio
import json

import esker
import psycopg
from contender import COMMAND, CONCURRENCY, STEPS, URL, marks, nothing, ping, report

app = esker.App(URL, capacity=CONCURRENCY)


@app.task(prefetch=CONCURRENCY)
async def work(mark: bool) -> None:
    if mark:
        report()
    for step in range(STEPS):
        await esker.async_job().step(str(step), nothing)


async def enqueue() -> None:
    app.migrate()
    if COMMAND == "fill":
        with psycopg.connect(URL) as connection:
            payloads = [json.dumps({"mark": mark}) for mark in marks()]
            connection.execute("SELECT esker.enqueue_job('work', p) FROM unnest(%s::text[]) p", [payloads])
    else:
        async with await psycopg.AsyncConnection.connect(URL, autocommit=True) as asynchronous:
            await ping(lambda: work.using(asynchronous).aenqueue(True))


if __name__ == "__main__":
    if COMMAND == "work":
        app.work()
    asyncio.run(enqueue())
