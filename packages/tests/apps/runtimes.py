"""The Python app of test_runtimes.py, which describes its tasks. `KINDS` lists the kinds of its queues."""

import asyncio
import os
import signal
import sys
from os.path import exists

import esker

app = esker.App(os.environ["DATABASE_URL"])


def log(event, name):
    with open("log", "a") as file:
        file.write(f"{event} {name} {os.getpid()}\n")


async def until(condition):
    while not condition():
        await asyncio.sleep(0.02)


async def perform(job, name, action):
    follows_crash = exists("crash")
    log("begin", name)
    match action:
        case "hold" if follows_crash:
            await asyncio.sleep(0.2)
        case "hold":
            await until(lambda: exists("go"))
        case "outlast_stop":
            await until(job.stopping.is_set)
            log("stopping", name)
            await until(lambda: exists("go"))
        case "kill_process":
            await until(lambda: exists("crash"))
            os.kill(os.getpid(), signal.SIGKILL)
        case "kill_worker":
            await until(lambda: exists("crash"))
            log("out_of_memory", name)
            await until(lambda: False)
        case "fail" | "fail_later" if not exists("repaired"):
            await until(lambda: action == "fail" or exists("go"))
            raise esker.Fail(f"{name} is broken")
    log("end", name)
    return name


def perform_sync(job, name, action):
    return asyncio.run(perform(job, name, action))


async def task(name, action):
    return await perform(esker.async_job(), name, action)


def task_sync(name, action):
    return perform_sync(esker.job(), name, action)


async def saga(name, action, fail_on_crash):
    job = esker.async_job()
    try:
        return await job.using(fail_on_crash=fail_on_crash).step("work", perform, job, name, action)
    except esker.StepError as error:
        await job.step("compensate", log, "compensate", name)
        return error.type


def saga_sync(name, action, fail_on_crash):
    job = esker.job()
    try:
        return job.using(fail_on_crash=fail_on_crash).step("work", perform_sync, job, name, action)
    except esker.StepError as error:
        job.step("compensate", log, "compensate", name)
        return error.type


async def parallel(combinator):
    job = esker.async_job()

    def step(name, action):
        return job.step(name, perform, job, f"{combinator}/{name}", action)

    async def pay():
        try:
            await step("card", "fail")
        except esker.StepError:
            await step("wallet", "return")

    branches = [pay(), *(step(f"part{number}", "fail_later") for number in range(5))]
    try:
        if combinator == "TaskGroup":
            async with asyncio.TaskGroup() as group:
                for branch in branches:
                    group.create_task(branch)
        else:
            for outcome in await asyncio.gather(*branches, return_exceptions=combinator == "return_exceptions"):
                if isinstance(outcome, Exception):
                    raise outcome
    finally:
        await step("cleanup", "return")


def parallel_sync(combinator):
    """The coroutine gets an event loop of its own, in the job's process or thread."""
    return parallel(combinator)


@app.on_error
def log_failure(failure):
    log("failed", failure.job_id)


for kind in os.environ["KINDS"].split():
    is_async = kind == "async"
    options = {"pool": "threads"} if kind == "threads" else {}
    app.task(name=f"{kind}_task", **options)(task if is_async else task_sync)
    app.workflow(name=f"{kind}_saga", **options)(saga if is_async else saga_sync)
    app.workflow(name=f"{kind}_parallel", **options)(parallel if is_async else parallel_sync)

if __name__ == "__main__":
    app.work("--grace=1000", *sys.argv[1:])
