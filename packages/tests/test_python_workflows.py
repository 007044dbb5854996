"""Workflows and races in Python."""

import asyncio
import gc
import sqlite3
import weakref
from contextlib import closing, suppress

import esker
import pytest

DAY = 86_400
KEPT = {"keep_done": 100 * DAY, "name": "flow"}


@pytest.fixture
def app(on_sqlite):
    return on_sqlite.app


@pytest.fixture
def jobs(app, on_sqlite, esker_jobs):
    return esker_jobs(app, on_sqlite.url)


def finish(jobs):
    jobs.advance(DAY)
    while jobs.run_ready():
        jobs.advance(DAY)


def throw(error):
    raise error


def test_work_13_only_the_last_error_of_a_step_reaches_the_handler_and_each_replay(app, jobs, caplog):
    payments, errors = [], []

    def card():
        payments.append("card")
        error = ValueError(f"declined {len(payments)}")
        error.token = "s3cret".upper()
        raise error from OSError("reset")

    @app.workflow(max_attempts=1, **KEPT)
    def pay():
        job = esker.job()
        try:
            job.using(max_attempts=3, backoff_base_s=60).step("card", card)
        except esker.StepError as error:
            errors.append(error)
            job.step("wallet", payments.append, "wallet")
        job.sleep("rest", DAY)

    job = pay.enqueue()
    assert (jobs.run_ready(), payments) == (1, ["card"])
    finish(jobs)
    assert (job.status().state, payments) == ("done", ["card", "card", "card", "wallet"])
    first, replayed = errors
    assert vars(first) == vars(replayed) and "in card" in first.stack
    assert (first.step, first.type, first.message) == ("card", "ValueError", "declined 3")
    assert first.causes == ("OSError: reset",) and "S3CRET" not in str(vars(first)) + caplog.text
    assert [record.levelname for record in caplog.records if record.name == "esker"] == ["WARNING"] * 3


def test_work_13_the_exception_of_a_step_decides_about_its_retry(app, jobs):
    errors = {
        "fail": [esker.Fail("no")],
        "unlisted": [KeyError()],
        "listed": [OSError()],
        "retry": [esker.Retry("later", delay=DAY)],
        "snooze": [esker.Snooze(DAY)] * 3,
    }

    @app.workflow(max_attempts=2, retry_on=OSError, **KEPT)
    async def flow(kind):
        job = esker.async_job().using(backoff_base_s=0)
        with suppress(Exception):
            if kind == "not JSON":
                await job.step("work", object)
            return await job.step("work", lambda: throw(errors[kind].pop()) if errors[kind] else "worked")
        return "caught"

    handles = [flow.enqueue(kind) for kind in errors]
    unsaved = flow.enqueue("not JSON")
    jobs.run_ready()
    assert [job.status().result for job in handles] == ["caught", "caught", "worked", None, None]
    assert "is not JSON" in unsaved.status().last_error
    finish(jobs)
    assert [job.status().result for job in handles[3:]] == ["worked", "worked"]


@pytest.mark.parametrize("combinator", ["gather", "group"])
def test_work_13_running_steps_are_saved_and_a_redrive_retries_the_fatal_one(app, jobs, on_sqlite, combinator):
    effects = []
    has_failed = asyncio.Event()

    def fail_once():
        if not has_failed.is_set():
            has_failed.set()
            raise esker.Fail("no")

    async def slow():
        effects.append("began")
        await has_failed.wait()
        await asyncio.sleep(0.05)
        effects.append("ended")

    async def broken():
        try:
            await esker.async_job().step("broken", fail_once)
        except esker.StepError as error:
            raise RuntimeError("wrapped") from error

    @app.workflow(**KEPT)
    async def flow():
        calls = [esker.async_job().step("slow", slow), broken()]
        if combinator == "gather":
            return await asyncio.gather(*calls)
        async with asyncio.TaskGroup() as group:
            for call in calls:
                group.create_task(call)

    job = flow.enqueue()
    assert (jobs.run_ready(), job.status().state, effects) == (1, "dead", ["began", "ended"])
    on_sqlite.esker("queue", "redrive", "flow", job.id)
    jobs.advance(DAY)
    assert (jobs.run_ready(), job.status().state, effects) == (1, "done", ["began", "ended"])


@pytest.mark.parametrize("wrapper", [RuntimeError, esker.Fail])
def test_cp_23_after_a_refund_only_a_forced_redrive_retries_the_fatal_step_but_no_handled_one(app, jobs, wrapper):
    effects, broken = [], {"card", "ship"}

    def call(service):
        effects.append(service)
        if service in broken:
            raise OSError(service)

    @app.workflow
    def flow():
        # The step's own `retry_on` leaves it one attempt.
        job = esker.job().using(retry_on=KeyError)
        with suppress(esker.StepError):
            job.step("card", call, "card")
        try:
            job.step("ship", call, "ship")
        except esker.StepError as error:
            job.step("refund", call, "refund")
            raise wrapper("cannot ship") from error

    job = flow.enqueue()
    assert (jobs.run_ready(), job.status().state, effects) == (1, "dead", ["card", "ship", "refund"])

    broken.clear()
    with pytest.raises(esker.Error, match="refund"):
        job.redrive()
    assert (flow.redrive_all(), job.redrive(force=True)) == (0, True)
    jobs.run_ready()
    assert (job.status().state, effects[3:]) == ("done", ["ship"])


def test_work_13_each_step_gives_a_workflow_its_attempts_back(app, jobs):
    failures = ["second", "first"]

    @app.workflow(max_attempts=2, **KEPT)
    def flow():
        for name in ("first", "second"):
            esker.job().step(name, int)
            if name in failures[-1:]:
                raise OSError(failures.pop())

    job = flow.enqueue()
    finish(jobs)
    assert job.status().state == "done"


def test_work_13_a_later_attempt_saves_its_step_in_the_apps_transaction(app, jobs, on_sqlite):
    attempts = []

    def book():
        attempts.append(1)
        with closing(sqlite3.connect(on_sqlite.url, timeout=60)) as connection, connection:
            esker.job().save_in(connection, "book", len(attempts))
            assert len(attempts) == 2
        return 2

    job = app.workflow(**KEPT)(lambda: esker.job().step("book", book)).enqueue()
    finish(jobs)
    assert (job.result(0), len(attempts)) == (2, 2)


@pytest.mark.parametrize("is_async", [False, True])
def test_work_14_suspending_runs_no_except_and_no_call_in_finally(app, jobs, is_async):
    effects = []

    def sync_flow():
        job = esker.job()
        try:
            with suppress(Exception):
                job.sleep("rest", DAY)
            effects.append("shipped")
        finally:
            effects.append("finally")
            try:
                job.step("clean", effects.append, "cleaned")
            finally:
                app.publish("ended", 1)

    async def async_flow():
        job = esker.async_job()
        try:
            with suppress(Exception):
                await job.sleep("rest", DAY)
            effects.append("shipped")
        finally:
            await asyncio.sleep(0.05)
            effects.append("finally")
            try:
                await job.step("clean", effects.append, "cleaned")
            finally:
                await app.apublish("ended", 1)

    job = app.task(async_flow if is_async else sync_flow).enqueue()
    assert (jobs.run_ready(), effects, app.read("ended")) == (1, ["finally"], [])
    jobs.advance(DAY)
    assert (jobs.run_ready(), job.status().state, len(app.read("ended"))) == (1, "done", 1)
    assert effects == ["finally", "shipped", "finally", "cleaned"]


def test_work_14_a_step_snoozes_while_another_fails_for_good(app, jobs):
    effects = []

    @app.workflow(**KEPT)
    async def flow():
        job = esker.async_job()
        is_declined = asyncio.Event()

        async def charge():
            effects.append("charge")
            is_declined.set()
            raise esker.Fail("declined")

        async def reserve():
            effects.append("reserve")
            if effects.count("reserve") == 1:
                await is_declined.wait()
                raise esker.Snooze(60)
            return "reserved"

        steps = [job.step("charge", charge), job.step("reserve", reserve)]
        charged, reserved = await asyncio.gather(*steps, return_exceptions=True)
        return [charged.message, reserved]

    job = flow.enqueue()
    finish(jobs)
    assert (job.result(0), sorted(effects)) == (["declined", "reserved"], ["charge", "reserve", "reserve"])


def test_work_14_a_handler_fails_while_one_step_fails_for_good_and_another_is_about_to_begin(app, jobs):
    effects = []

    @app.workflow(**KEPT)
    async def flow():
        job = esker.async_job()
        is_charging, is_failing = asyncio.Event(), asyncio.Event()

        async def charge():
            is_charging.set()
            await is_failing.wait()
            # Meanwhile Esker begins the other step.
            await asyncio.sleep(0.3)
            raise esker.Fail("declined")

        branches = [asyncio.create_task(job.step("charge", charge))]
        await is_charging.wait()
        branches.append(asyncio.create_task(job.step("ship", effects.append, "ship")))
        await asyncio.sleep(0)
        is_failing.set()
        raise esker.Fail("withdrawn")

    job = flow.enqueue()
    assert (jobs.run_ready(), job.status().state, effects) == (1, "dead", [])
    assert "withdrawn" in job.status().last_error


@pytest.mark.parametrize("is_async", [False, True])
def test_cp_24_a_job_that_sleeps_under_a_lock_is_dead_and_releases_its_locks(app, jobs, is_async):
    locks = []

    def take_lock():
        locks.append(app.lock("manual", timeout=0))
        locks[-1].__enter__()

    def sync_flow():
        with app.lock("scoped", timeout=0), suppress(Exception):
            take_lock()
            esker.job().sleep("rest", DAY)

    async def async_flow():
        async with app.alock("scoped", timeout=0):
            await asyncio.to_thread(take_lock)
            with suppress(Exception):
                await esker.async_job().sleep("rest", DAY)

    job = app.task(async_flow if is_async else sync_flow).enqueue()
    assert jobs.run_ready() == 1
    with pytest.raises(esker.JobFailed, match='the lock "scoped".*serial key'):
        job.result(0)
    with app.lock("manual", timeout=10), app.lock("scoped", timeout=10):
        pass


def test_work_15_a_race_drops_its_losers_and_replays_its_winner(app, jobs):
    @app.task
    def sync_flow():
        job = esker.job()
        winner = job.race(no=lambda: job.wait("no", DAY), yes=lambda: job.wait("yes", DAY))
        job.wait("end", DAY)
        return winner

    @app.task
    async def async_flow():
        job = esker.async_job()
        winner = await job.race(no=job.wait("no", DAY), yes=job.wait("yes", DAY))
        await job.wait("end", DAY)
        return winner

    @app.task
    def races_a_step():
        esker.job().race(step=lambda: esker.job().step("step", int))

    handles = [sync_flow.enqueue(), async_flow.enqueue()]
    mistake = races_a_step.enqueue()
    assert jobs.run_ready() == 3 and "must only return one" in mistake.status().last_error
    for name, runs in [("yes", 2), ("no", 0), ("end", 2)]:
        assert all(job.signal(name, 7) for job in handles)
        assert jobs.run_ready() == runs
    assert [job.result(0) for job in handles] == [["yes", 7]] * 2


def test_work_15_a_handler_that_carries_on_stays_awake_until_it_waits_again(app, jobs):
    effects = []

    @app.task
    async def flow():
        job = esker.async_job()
        waits = [asyncio.create_task(job.wait(name, DAY)) for name in ("yes", "no")]
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.sleep(0.2)
        effects.append("carried on")
        await waits[1]

    app.on_error(effects.append)
    job = flow.enqueue()
    job.signal("yes")
    assert (jobs.run_ready(), effects, job.status().state) == (1, ["carried on"], "pending")


def test_work_15_only_work_that_is_cut_off_is_reported(app, jobs):
    async def group(wait):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(wait)

    ways = {
        "group": group,
        "gather": asyncio.gather,
        "shield": asyncio.shield,
        "wait_for": lambda wait: asyncio.wait_for(wait, DAY),
        "as_completed": lambda wait: next(asyncio.as_completed([wait])),
        "endless": lambda wait: asyncio.gather(wait, asyncio.sleep(DAY)),
    }

    async def flow(way):
        await ways[way](esker.async_job().wait("go", DAY))

    failures = []
    app.on_error(failures.append)
    jobs._runner.awake_limit = 0.1
    ids = app.workflow(flow).enqueue_many({"way": way} for way in ways)
    assert jobs.run_ready() == len(ways)
    assert [(each.job_id, each.cause, each.dead) for each in failures] == [(ids[-1], "suspended", False)]
    assert failures[0].payload == {"way": "endless"}


def test_cp_15_a_run_that_a_redrive_covers_is_not_logged_and_its_error_is_freed(app, jobs, on_sqlite, caplog):
    broken = {"flight", "hotel"}
    raised = []

    def book(name):
        if name in broken:
            raise esker.Fail("sold out")

    @app.workflow(**KEPT)
    async def flow():
        job = esker.async_job()
        steps = [job.step(name, book, name) for name in ("flight", "hotel")]
        errors = await asyncio.gather(*steps, return_exceptions=True)
        await job.step("clean up", lambda: None)
        for error in filter(None, errors):
            raised.append(weakref.ref(error))
            raise error

    job = flow.enqueue()
    jobs.run_ready()
    broken.clear()
    caplog.clear()
    on_sqlite.esker("queue", "redrive", "flow", job.id, "--force")
    finish(jobs)

    gc.collect()
    assert (job.status().state, len(raised), caplog.records) == ("done", 2, [])
    assert raised[1]() is None


@pytest.mark.parametrize("value", [1, "yes"])
def test_cp_16_fail_on_crash_must_be_a_boolean(app, jobs, value):
    @app.workflow(max_attempts=1, **KEPT)
    def flow():
        esker.job().using(fail_on_crash=value)

    job = flow.enqueue()
    jobs.run_ready()
    assert "fail_on_crash must be True or False" in job.status().last_error
