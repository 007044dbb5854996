"""procrastinate. It has no steps, so each is a row that the handler commits."""

import asyncio
import logging

import procrastinate
from contender import COMMAND, NAMES, STEPS, TASKS, TUNED, URL, marks, nothing, ping, started, timed
from procrastinate.types import JSONDict
from psycopg_pool import AsyncConnectionPool

logging.disable(logging.WARNING)
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=URL, max_size=10 if TUNED else None))
pool = AsyncConnectionPool(URL, min_size=10, kwargs={"autocommit": True}, open=False)


async def work(context: procrastinate.JobContext, mark: bool) -> None:
    started(mark)
    for step in range(STEPS):
        async with pool.connection() as connection:
            await connection.execute("INSERT INTO steps VALUES (%s, %s, %s)", (context.job.id, step, await nothing()))


tasks = [app.task(name=name, pass_context=True)(work) for name in NAMES]


async def main() -> None:
    async with app.open_async():
        if COMMAND == "work":
            if STEPS:
                await pool.open()
            await (app.run_worker_async(concurrency=500, delete_jobs="always") if TUNED else app.run_worker_async())
        elif COMMAND == "ping":
            await ping(lambda: tasks[0].defer_async(mark=True))
        else:
            await app.schema_manager.apply_schema_async()
            payloads: list[JSONDict] = [{"mark": mark} for mark in marks()]
            for number, task in enumerate(tasks):
                await task.batch_defer_async(*payloads[number::TASKS])
            if COMMAND == "bulk":
                with timed():
                    await tasks[0].batch_defer_async(*payloads)


asyncio.run(main())
