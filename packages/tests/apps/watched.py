"""Tasks that use Sentry, wait for each other, or run a shell. watched.mjs has the same for Node."""

import asyncio
import json
import logging
import os
import subprocess
import sys

import esker

app = esker.App(os.environ["DATABASE_URL"], capacity=2)
once = app.task(max_attempts=1, keep_done=60)
both_have_started = asyncio.Barrier(2)


def log(name, value):
    with open(name, "a") as file:
        file.write(f"{json.dumps(value)}\n")


if "SENTRY" in os.environ:
    import sentry_sdk
    from sentry_sdk.integrations.logging import LoggingIntegration
    from sentry_sdk.transport import Transport

    class ToFile(Transport):
        def capture_envelope(self, envelope):
            if event := envelope.get_event():
                log("traces", [event["tags"]["esker.job_id"], event["contexts"]["trace"]["trace_id"]])
                log("events", {"user": event.get("user"), "tags": event.get("tags")})

    integrations = [LoggingIntegration(event_level=logging.ERROR)]
    sentry_sdk.init(transport=ToFile(), integrations=integrations, auto_enabling_integrations=False)
    if os.environ["SENTRY"] == "tagged":
        sentry_sdk.set_tag("app", "shop")
        app.middleware(lambda _: sentry_sdk.isolation_scope())

    # A dead job makes one event in the logger, and one in this hook.
    @app.on_error
    def capture(failure):
        sentry_sdk.capture_message(f"a hook for job {failure.job_id}")
        sentry_sdk.set_tag("hook", "must not reach another job")


if "HOLD_FIRST_REPORT" in os.environ:

    @app.on_error
    async def hold(_failure):
        if not os.path.exists("held"):
            log("held", True)
            await asyncio.sleep(600)


@app.on_error
def note(failure):
    log("failures", [failure.cause, failure.payload])


def identify(user):
    sentry_sdk.set_user({"id": user})
    sentry_sdk.get_current_scope().set_tag(user, "yes")
    sentry_sdk.capture_message(f"inside the run of {user}")


@once
async def overlaps(user):
    identify(user)
    await both_have_started.wait()
    raise ValueError(user)


@app.task(max_attempts=1, timeout=0.3)
async def hangs(user):
    identify(user)
    await asyncio.Event().wait()


@once
def blocks(user):
    if user:
        identify(user)
    raise ValueError(user)


@once
async def crashes(user):
    os._exit(3)


@once
async def child():
    return 1


@once
async def parent():
    await both_have_started.wait()
    job = await child.aenqueue()
    # The end of a second wait for the same job does not end the first.
    result, _ = await asyncio.gather(job.aresult(), job.aresult(timeout=0.01), return_exceptions=True)
    return result


@once
async def patient_parent():
    """Its wait has ended when it takes up its slot."""
    await both_have_started.wait()
    job = await child.aenqueue()
    try:
        await job.aresult(timeout=0.01)
    except TimeoutError:
        log("log", "gave up")
        await asyncio.Event().wait()


@once
def blocking_child():
    return 1


@once
def blocking_parent():
    return blocking_child.enqueue().result()


@app.task(max_attempts=1, timeout=1)
def shell(line):
    subprocess.run(line, shell=True, check=True)


if __name__ == "__main__":
    app.work(*sys.argv[1:])
