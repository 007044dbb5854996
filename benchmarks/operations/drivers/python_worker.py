"""The worker in Python. A job's payload names the script that it runs."""

import logging
import os
import time
from functools import partial

import esker
from connections import transaction

URL = os.environ["GROWTH_STORE"]
HOUR = 3600
app = esker.App(URL)


def nothing(**_: object) -> None:
    pass


async def ignore(_: esker.Batch) -> None:
    """A synchronous consumer would get a process of its own."""


@app.task(name="plain")
def plain(operation: str, count: int, text: str) -> None:
    job = esker.job()
    match operation:
        case "fail":
            raise esker.Fail(text)
        case "report":
            for number in range(count):
                job.report(number)
        case "save_in":
            with transaction(URL) as connection:
                for number in range(count):
                    job.save_in(connection, f"step-{number}", text)
                job.ack_in(connection)


@app.workflow(name="flow")
def flow(operation: str, count: int, text: str) -> None:
    job = esker.job()
    names = [f"step-{number}" for number in range(count)]
    match operation:
        case "step" | "replay":
            for name in names:
                job.step(name, lambda: text)
            if operation == "replay" and not job.saved("replayed"):
                job.step("replayed", lambda: True)
                raise esker.Snooze(0)
        case "sleep":
            for name in names:
                job.sleep(name, 0)
        case "race":
            waits = {name: partial(job.wait, name, HOUR) for name in names}
            job.race(**waits, winner=partial(job.sleep, "winner", 0))
        case "receive":
            for _ in names:
                job.receive("signal", HOUR)
        case "patch":
            for name in names:
                job.patched(name)
            job.retire_patch("retired")
        case "spawn":
            job.spawn("children", plain, [{"operation": "run", "count": 0, "text": ""}] * count)
            job.join("children")
            job.children("children")
        case _:
            raise esker.Fail(f"unknown script {operation}")


logging.disable()
app.outbox("outbox")(nothing)
app.consumer("consumed", "reader")(lambda batch: batch.save())
app.on_error(lambda _: time.sleep(0.01))
for number in range(int(os.environ["GROWTH_QUEUES"])):
    app.outbox(f"declared-{number}")(nothing)
for number in range(int(os.environ["GROWTH_CONSUMERS"])):
    app.consumer(f"declared-{number}", "reader")(ignore)

if __name__ == "__main__":
    app.work()
