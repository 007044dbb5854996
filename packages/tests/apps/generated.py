"""Workflows that interpret a generated program. test_python_generated.py describes its statements."""

import asyncio
import os
import random
import signal
import time
from pathlib import Path

import esker

DAY = 86_400

app = esker.App(os.environ["DATABASE_URL"])
OPTIONS = {"keep_done": DAY}


def is_first_time(name):
    path = Path(name)
    is_new = not path.exists()
    path.touch()
    return is_new


class Interpreter:
    """With a synchronous job, its coroutines never yield."""

    def __init__(self, job, faults):
        self.job = job.using(max_attempts=2, backoff_base_s=0)
        self.is_async = isinstance(job, esker.AsyncJob)
        self.faults = faults
        self.change = faults["change"] if Path(f"deployed {job.id}").exists() else None

    def log(self, name, line):
        with open(name, "a") as file:
            file.write(f"{self.job.id} {line}\n")

    def disturb(self, place):
        fault = self.faults.get(place)
        if fault and is_first_time(f"fault {self.job.id} {place}"):
            self.log("faults", fault)
            if fault == "kill":
                os.kill(os.getpid(), signal.SIGKILL)
            if fault == "fatal":
                raise esker.Fail("fatal")
            if fault == "deploy":
                Path(f"deployed {self.job.id}").touch()
            raise esker.Snooze(0) if fault == "snooze" else esker.Retry("disturbed", delay=0)

    def work(self, place, fails):
        self.disturb(place)
        self.log("effects", place)
        # A replay that tried the step again would take another branch.
        if fails and not Path(f"failed {self.job.id} {place}").exists():
            raise esker.Fail(place)
        return place

    async def value(self, call):
        return await call if self.is_async else call

    async def block(self, statements, place):
        return [await self.run(statement, f"{place}.{index}") for index, statement in enumerate(statements)]

    async def run(self, statement, place):
        job = self.job
        match statement:
            case ["step", fails]:
                if self.change == f"insert {place}":
                    await self.value(job.step("new", self.work, place, False))
                name = "new" if self.change == f"rename {place}" else place
                return await self.value(job.step(name, self.work, place, fails))
            case ["io"]:
                await self.value((asyncio.sleep if self.is_async else time.sleep)(random.random() / 200))
                return self.disturb(place)
            case ["wait"]:
                self.log("waits", place)
                return await self.value(job.wait(place, DAY))
            case ["race", is_bare]:
                return await self.race(place, is_bare)
            case ["loop", count, body]:
                return [await self.block(body, f"{place}.{turn}") for turn in range(count)]
            case ["try", body, handler]:
                try:
                    return await self.block(body, f"{place}.try")
                except esker.StepError as error:
                    if error.message == "fatal":
                        await self.value(job.step(f"{place}.undo{error.step}", int))
                        raise
                    Path(f"failed {job.id} {error.step}").touch()
                    return [error.message, await self.block(handler, f"{place}.except")]
            case ["both", left, right]:
                blocks = [(left, f"{place}.left"), (right, f"{place}.right")]
                if self.is_async:
                    return await asyncio.gather(*(self.block(*block) for block in blocks))
                return [await self.block(*block) for block in blocks]

    async def race(self, place, is_bare):
        job = self.job
        self.log("waits", place)
        calls = {"loser": lambda: job.wait(f"{place}.late", DAY), "winner": lambda: job.wait(place, DAY)}
        if not self.is_async:
            name = job.race(**calls).name
        elif is_bare:
            tasks = {asyncio.create_task(call()): name for name, call in calls.items()}
            [done], _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            name = tasks[done]
        else:
            name = (await job.race(**{name: call() for name, call in calls.items()})).name
        # A late signal must not change a replay. That of a bare race would hide a job that was left asleep.
        if not is_bare:
            self.log("waits", f"{place}.late")
        return name


@app.workflow(**OPTIONS)
async def on_loop(program, faults):
    return await Interpreter(esker.async_job(), faults).block(program, "")


def blocking(program, faults):
    try:
        Interpreter(esker.job(), faults).block(program, "").send(None)
    except StopIteration as end:
        return end.value


app.workflow(name="in_process", **OPTIONS)(blocking)
app.workflow(name="in_thread", pool="threads", **OPTIONS)(blocking)

if __name__ == "__main__":
    app.work("--processes=1")
