"""Consumers that act on their events' payloads, and an outbox. consumers.mjs has the same."""

import asyncio
import json
import os
import signal
import sqlite3
import time
from contextlib import closing

import esker

URL = os.environ["DATABASE_URL"]
NAME = os.environ.get("NAME", "worker")
VERSION = int(os.environ.get("VERSION", "1"))
app = esker.App(URL)


def log(file, entry):
    with open(file, "a") as lines:
        lines.write(json.dumps(entry) + "\n")


def connect():
    if URL.startswith("postgres"):
        import psycopg

        return psycopg.connect(URL)
    return sqlite3.connect(URL, timeout=60)


def act(batch):
    """Returns whether the handler must hang."""
    payloads = [event.payload for event in batch]
    log("batches", [NAME, [event.offset for event in batch]])
    if "fails" in payloads:
        raise KeyError("on purpose")
    if "crashes" in payloads:
        os.kill(os.getpid(), signal.SIGKILL)
    while "waits" in payloads and not os.path.exists(f"{NAME}-goes-on"):
        time.sleep(0.02)
    return "hangs" in payloads


def project(batch):
    with closing(connect()) as connection, connection:
        for event in batch:
            is_bytes = isinstance(event.payload, bytes)
            connection.execute(f"INSERT INTO projected VALUES ({event.offset}, {int(is_bytes)})")
        batch.save(connection)


@app.consumer(
    "events", "blocking", version=VERSION, batch_size=3, ttl=2, timeout=float(os.environ.get("TIMEOUT", "600"))
)
def blocking(batch):
    try:
        if act(batch):
            time.sleep(600)
        project(batch)
    finally:
        log("ends", NAME)


@app.consumer("events", "shared", timeout=float(os.environ.get("TIMEOUT", "600")))
async def shared(batch):
    if act(batch):
        await asyncio.sleep(600)
    await batch.asave()


@app.consumer("events", "threaded", pool="threads")
def threaded(batch):
    act(batch)
    batch.save()


@app.consumer("events", "second_blocking")
def second_blocking(batch):
    batch.save()


@app.consumer("events", "second_shared")
async def second_shared(batch):
    await batch.asave()


@app.task
def occupies():
    log("jobs", "occupies")
    time.sleep(600)


@app.task
async def lasts():
    log("jobs", "begins")
    while not os.path.exists("job-goes-on"):
        await asyncio.sleep(0.02)
    log("jobs", "ends")


@app.outbox("webhooks")
def deliver(name):
    is_first = name == "a1" and esker.job().attempt == 1
    log("jobs", [name, esker.job().max_attempts])
    if is_first:
        raise esker.Retry("unreachable", delay=1)


@app.middleware
def note(job):
    log("runs", job.queue)
    log("processes", [job.queue, os.getpid()])
    yield


@app.on_error
def report(failure):
    time.sleep(float(os.environ.get("HOOK_SECONDS", "0")))
    has_exception = isinstance(failure.error, KeyError)
    log("failures", [failure.consumer, failure.queue, failure.job_id, failure.attempt, failure.cause, has_exception])


if __name__ == "__main__":
    app.work("--processes=1", *[f"--queue={queue}" for queue in os.environ["QUEUES"].split()])
