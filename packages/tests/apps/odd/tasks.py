"""Tasks that go wrong in unusual ways."""

import asyncio
import functools
import multiprocessing
import sqlite3
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import esker

from odd.jobs import app

connections = []


def insert():
    connections.append(sqlite3.connect("app.db"))
    connections[-1].execute("INSERT INTO rows VALUES (1)")


app.task(name="leaves_transaction")(insert)


@app.task
def step_in_transaction():
    esker.job().step("write", insert)


@app.task
async def async_step_in_transaction():
    insert()
    await esker.async_job().step("next", int)


@app.task
async def raises_in_transaction():
    insert()
    raise ValueError("oops")


@app.task
async def exits_in_subtask():
    async def leave():
        sys.exit(1)

    await asyncio.gather(leave())


@app.task
def interrupts():
    raise KeyboardInterrupt


class Unprintable(Exception):
    def __str__(self):
        return self.missing


@app.task
async def unprintable():
    raise Unprintable


@app.task
def steps_in_threads():
    with ThreadPoolExecutor() as threads:
        threads.submit(esker.job().step, "one", int).result()


@app.task
def leaves_pool():
    with multiprocessing.Pool(1) as pool:
        pool.apply(int)
        pool.apply_async(time.sleep, [1000]).get(0.2)


async def hidden():
    raise esker.Fail("the body has run")


app.task(name="wrapped")(functools.wraps(hidden)(lambda: hidden()))
