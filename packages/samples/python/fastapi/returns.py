"""The code that changes in the deploy. Release 2 adds a task, and a step before the refund."""

import os

import esker
from database import Effect, app, sessions

IS_RELEASE_2 = os.environ["RELEASE"] == "2"


async def record(order: int, name: str) -> None:
    async with sessions.begin() as session:
        session.add(Effect(order_id=order, task=f"return.{name}"))


if IS_RELEASE_2:

    @app.task
    async def restock(order: int) -> None:
        await record(order, "restock")


@app.workflow(name="returns")
async def take_back(order: int) -> None:
    job = esker.async_job()
    if IS_RELEASE_2 and await job.patched("restocking"):
        await job.spawn("restock", restock, [{"order": order}])
    await job.step("refund", record, order, "refund")
    await job.sleep("settle", 1)
    await job.wait("confirmed", 86_400)
    await job.step("close", record, order, "close")
