"""The Python app of test_endings.py, which describes its tasks and files."""

import asyncio
import logging
import os
import signal

import esker

logging.basicConfig(format="%(levelname)s %(message)s")
app = esker.App(os.environ["DATABASE_URL"])


def append(name: str, line: object) -> None:
    with open(name, "a") as file:
        file.write(f"{line}\n")


async def end(action: str) -> None:
    job = esker.async_job()
    append("log", job.id)
    match action:
        case "raise":
            raise ValueError("broken")
        case "fail":
            raise esker.Fail("broken")
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
        case "snooze":
            raise esker.Snooze(3600)
        case "sleep":
            await job.sleep("nap", 3600)
        case "hold" | "time_out":
            await asyncio.Event().wait()


app.task(name="endings")(end)
app.task(name="timeouts", timeout=0.1)(end)


@app.on_error
def note_failure(failure: esker.Failure) -> None:
    append("hooks", f"{failure.job_id} {'dead' if failure.dead else 'retried'} {failure.cause}")


if __name__ == "__main__":
    app.work("--grace=0", "--processes=1", "--metrics=127.0.0.1:0")
