"""Tasks that share serial keys and tenants. customers.mjs has the same. `TASKS` names those that this worker has."""

import asyncio
import os

import esker

app = esker.App(os.environ["DATABASE_URL"])


def log(line: str) -> None:
    with open("log", "a") as file:
        file.write(f"{line}\n")


async def work(waits: bool = False) -> None:
    job = esker.async_job()
    log(f"{job.queue} of {job.serial_key or job.tenant} begins")
    while waits and not os.path.exists("go"):
        await asyncio.sleep(0.01)
    log(f"{job.queue} of {job.serial_key or job.tenant} ends")


for name in os.environ["TASKS"].split():
    app.task(name=name)(work)

if __name__ == "__main__":
    app.work("--processes=1")
