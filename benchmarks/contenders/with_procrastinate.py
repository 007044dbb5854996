"""procrastinate. It has no steps, so each is a row that the handler commits."""

import asyncio
import logging

import procrastinate
from contender import COMMAND, CONCURRENCY, STEPS, URL, marks, nothing, ping, report
from procrastinate.types import JSONDict
from psycopg_pool import AsyncConnectionPool

logging.disable(logging.WARNING)
app = procrastinate.App(connector=procrastinate.PsycopgConnector(conninfo=URL, max_size=10))
pool = AsyncConnectionPool(URL, min_size=10, kwargs={"autocommit": True}, open=False)


@app.task(name="work", pass_context=True)
async def work(context: procrastinate.JobContext, mark: bool) -> None:
    if mark:
        report()
    for step in range(STEPS):
        async with pool.connection() as connection:
            await connection.execute("INSERT INTO steps VALUES (%s, %s, %s)", (context.job.id, step, await nothing()))


async def main() -> None:
    async with app.open_async(), pool:
        if COMMAND == "work":
            await app.run_worker_async(concurrency=CONCURRENCY, delete_jobs="always")
        elif COMMAND == "fill":
            await app.schema_manager.apply_schema_async()
            payloads: list[JSONDict] = [{"mark": mark} for mark in marks()]
            await work.batch_defer_async(*payloads)
        else:
            await ping(lambda: work.defer_async(mark=True))


asyncio.run(main())
