"""The first code that comes to mind, with default settings. node-runs/defaults.test.mjs has the same for Node."""

import asyncio
import sqlite3
import sys
import textwrap
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta

import aiosqlite
import asyncpg
import esker
import psycopg
import pytest
import sqlalchemy
from conftest import until
from esker.testing import Jobs
from psycopg.rows import scalar_row

NO_TRANSACTION = "no open transaction"


def autocommit(world):
    if world.is_postgres:
        return closing(psycopg.connect(world.url, autocommit=True))
    return closing(sqlite3.connect(world.url, isolation_level=None))


def autocommit_in_sqlalchemy(world):
    url = world.url.replace("postgres:", "postgresql+psycopg:") if world.is_postgres else f"sqlite:///{world.url}"
    return sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT", poolclass=sqlalchemy.NullPool).connect()


@pytest.mark.parametrize("connect", [autocommit, autocommit_in_sqlalchemy])
def test_work_65_an_acknowledgement_or_a_save_that_would_commit_by_itself_is_refused(world, connect):
    app = world.app
    failures = []
    app.on_error(failures.append)
    with Jobs(app, world.url) as jobs, connect(world) as db:
        acks = app.task(name="acks")(lambda: esker.job().ack_in(db)).enqueue()
        saves = app.workflow(name="saves")(lambda: esker.job().save_in(db, "book")).enqueue()
        app.consumer("orders", "sales")(lambda batch: batch.save(db))
        app.publish("orders", "tea")
        jobs.run_ready()
        with pytest.raises(esker.Fail, match=NO_TRANSACTION):
            app.save_offset("orders", "sales", 1, connection=db)

        # A retry would repeat the writes that have committed by themselves.
        assert [acks.status().state, saves.status().state] == ["dead", "dead"]
        assert [NO_TRANSACTION in failure.message for failure in failures] == [True] * 3
        assert app.saved_offset("orders", "sales") == 0


def test_work_65_a_transaction_needs_no_earlier_write(world):
    app = world.app
    with Jobs(app, world.url) as jobs, world.connect() as db:

        @app.consumer("orders", "sales")
        def ignore(batch):
            batch.save(db)
            db.commit()

        app.publish("orders", "tea")
        jobs.run_ready()
        assert app.saved_offset("orders", "sales") == 1


def test_work_65_asynchronous_connections_and_pools_need_a_transaction_too(world):
    app = world.app
    app.publish_many("s", range(3))

    async def save(refused, in_transaction, offset):
        with pytest.raises(esker.Fail, match=NO_TRANSACTION):
            await app.asave_offset("s", "c", offset, connection=refused)
        assert app.saved_offset("s", "c") == offset - 1
        await in_transaction.execute("BEGIN")
        await app.asave_offset("s", "c", offset, connection=in_transaction)
        await in_transaction.execute("COMMIT")
        assert app.saved_offset("s", "c") == offset

    async def main():
        if not world.is_postgres:
            async with aiosqlite.connect(world.url, isolation_level=None) as db:
                return await save(db, db, 1)
        async with asyncpg.create_pool(world.url, min_size=2, max_size=2) as pool, pool.acquire() as db:
            await save(pool, db, 1)
        async with await psycopg.AsyncConnection.connect(world.url, autocommit=True) as db:
            await save(db, db, 2)

    asyncio.run(main())


def test_work_65_of_two_readers_that_save_an_offset_only_one_commits(world):
    app = world.app
    app.publish_many("s", range(2))
    with world.connect() as db:
        app.save_offset("s", "c", 1, connection=db)
        db.commit()
        with pytest.raises((sqlite3.Error, psycopg.Error), match="has moved"):
            app.save_offset("s", "c", 1, connection=db)
        db.rollback()

    with pytest.raises(esker.Error, match="above the old offset"):
        app.save_offset("s", "c", 1)
    app.save_offset("s", "c", 2)
    assert app.saved_offset("s", "c") == 2


def test_work_24_psycopg_enqueues_in_a_pipeline_and_with_any_kind_of_row(on_postgres):
    queue = on_postgres.app.queue("q")
    on_postgres.app.migrate()
    with psycopg.connect(on_postgres.url, row_factory=scalar_row) as db:
        assert queue.using(db).enqueue_many([{}, {}]) == [1, 2]
        with db.pipeline():
            assert queue.using(db).enqueue().id == 3

    async def enqueue():
        async with await psycopg.AsyncConnection.connect(on_postgres.url, row_factory=scalar_row) as db, db.pipeline():
            return await queue.using(db).aenqueue()

    assert asyncio.run(enqueue()).id == 4


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("run_at", time.time() * 1000),
        ("run_at", timedelta(minutes=5)),
        ("delay", datetime(2030, 1, 1, tzinfo=UTC)),
        ("delay", float("nan")),
        ("priority", True),
        ("priority", 1.5),
        ("attempts_per_step", 1),
    ],
    ids=lambda value: value if isinstance(value, str) else type(value).__name__,
)
def test_work_66_an_option_of_the_wrong_kind_is_refused_by_name(option, value):
    with pytest.raises(TypeError, match=f"the option {option} must be"):
        esker.App("unused.db").queue("q").using(**{option: value})


def test_work_66_the_id_of_a_job_is_no_text():
    with pytest.raises(TypeError, match="is an integer"):
        esker.App("unused.db").queue("q").job("2:signature")


@pytest.mark.parametrize("key", ["unique_key", "idempotency_key"])
def test_work_66_one_key_for_a_whole_batch_is_refused(on_sqlite, key):
    queue = on_sqlite.app.queue("q").using(**{key: "k"})
    for options in (None, [{}, {}]):
        with pytest.raises(ValueError, match="only one would remain"):
            queue.enqueue_many([{}, {}], options=options)
    assert queue.enqueue_many([{}]) == [1]


def test_work_05_half_of_a_surrogate_pair_passes_through_steps_and_events(world):
    app, half = world.app, "\ud83d"
    with Jobs(app, world.url) as jobs, world.connect() as db:

        @app.workflow
        def forward(text):
            app.publish("texts", esker.job().step("copy", lambda: text))
            app.publish("texts", text, connection=db)
            esker.job().save_in(db, "sent", text)
            db.commit()

        forward.enqueue(half)
        assert jobs.run_ready() == 1
        assert [event.payload for event in app.read("texts")] == [half, half]
        assert forward.jobs("dead") == forward.jobs("scheduled") == []


def test_work_06_a_test_leaves_the_app_s_own_store_alone(on_sqlite):
    app, greeted = on_sqlite.app, []
    greet = app.task(name="greet")(lambda name: greeted.append(name))
    real = greet.enqueue("a real user")
    with Jobs(app) as jobs:
        greet.enqueue("a mock")
        with on_sqlite.connect() as db, pytest.raises(esker.Error, match="would write to another"):
            greet.using(db).enqueue("a mock")
        jobs.run_ready()
    assert (greeted, real.status().state) == (["a mock"], "pending")


def test_work_06_a_test_that_waits_for_a_job_which_it_has_not_run_raises(on_sqlite):
    add = on_sqlite.app.task(name="add")(lambda a, b: a + b)
    with Jobs(on_sqlite.app) as jobs:
        job = add.enqueue(1, 2)
        with pytest.raises(esker.Error, match="only `run_ready` runs it"):
            job.result()
        jobs.run_ready()
        assert job.result() == 3


def test_work_40_the_jobs_of_an_outbox_can_be_found_and_listed(on_sqlite):
    deliver = on_sqlite.app.outbox("hooks")(lambda: None)
    job = deliver.using(unique_key="k").enqueue()
    assert [deliver.find(unique_key="k").id, *(listed.id for listed in deliver.jobs("ready"))] == [job.id, job.id]


def test_work_67_a_lock_inside_itself_raises(on_sqlite):
    app = on_sqlite.app
    with app.lock("a"), app.lock("b"):
        with pytest.raises(esker.Error, match="would wait for itself"), app.lock("a"):
            pass
        with pytest.raises(TimeoutError), app.lock("a", timeout=0):
            pass

    async def take():
        async with app.alock("a") as lock:
            return lock.fence

    async def main():
        async with app.alock("a"):
            with pytest.raises(esker.Error, match="would wait for itself"):
                await take()
            others = asyncio.gather(take(), take())
            await asyncio.sleep(0)
        return await others

    assert sorted(asyncio.run(main())) == [3, 4]


LOCKING_TASKS = """
    import os, esker
    app = esker.App(os.environ["DATABASE_URL"])

    def log(text):
        with open("log", "a") as file:
            print(text, file=file)

    @app.middleware
    def note_end(job):
        try:
            yield
        finally:
            log("ended")

    def work():
        with app.lock("report"):
            log("guarded")

    app.task(name="process")(work)
    app.task(name="thread", pool="threads")(work)

    @app.task(name="loop")
    async def awork():
        async with app.alock("report"):
            log("guarded")

    if __name__ == "__main__":
        app.work("--processes=1")
"""


@pytest.mark.parametrize("task", ["process", "thread", "loop"])
def test_work_47_a_job_that_is_cancelled_stops_waiting_for_its_lock(on_sqlite, task):
    (on_sqlite.folder / "locking.py").write_text(textwrap.dedent(LOCKING_TASKS))
    waiters = "SELECT count(*) FROM esker_lock_waiters"
    with on_sqlite.app.lock("report"):
        job = on_sqlite.enqueue(task)
        on_sqlite.start(sys.executable, "locking.py")
        until(lambda: on_sqlite.sql(waiters) == [(1,)])
        job.cancel()
        until(lambda: on_sqlite.sql(waiters) == [(0,)] and on_sqlite.read())
    assert on_sqlite.read() == ["ended"]


DAY = 86_400


@pytest.fixture
def app(on_sqlite):
    return on_sqlite.app


@pytest.fixture
def jobs(app, on_sqlite, esker_jobs):
    return esker_jobs(app, on_sqlite.url)


def finish(jobs):
    while jobs.run_ready():
        jobs.advance(DAY / 8)


def refuse():
    raise esker.Fail("refused")


def test_cp_18_a_renamed_step_does_not_pay_twice(app, jobs):
    payments, name = [], "charge"

    @app.task
    def order():
        esker.job().step(name, payments.append, name)
        esker.job().sleep("rest", 60)

    job = order.enqueue()
    jobs.run_ready()
    name = "pay"
    jobs.advance(60)
    jobs.run_ready()
    assert payments == ["charge"]
    with pytest.raises(esker.JobFailed, match='the new step "pay"'):
        job.result(0)


def test_work_13_a_task_that_catches_the_error_of_a_step_and_sleeps_pays_once(app, jobs):
    payments, declines = [], [OSError()] * 3

    def card():
        if declines:
            raise declines.pop()
        payments.append("card")

    @app.task
    def pay():
        job = esker.job()
        try:
            job.step("card", card)
        except esker.StepError:
            job.step("wallet", payments.append, "wallet")
        job.sleep("rest", 60)

    job = pay.enqueue()
    finish(jobs)
    assert (job.result(0), payments) == (None, ["wallet"])


def test_work_13_no_compensation_overtakes_a_running_step(app, jobs):
    effects, has_failed = [], asyncio.Event()

    async def charge():
        await has_failed.wait()
        # This gives a wrong refund its chance.
        await asyncio.sleep(0.2)
        effects.append("charge")

    def reserve():
        has_failed.set()
        refuse()

    @app.task
    async def order():
        job = esker.async_job()
        try:
            await asyncio.gather(job.step("charge", charge), job.step("reserve", reserve))
        except esker.StepError:
            await job.step("refund", effects.append, "refund")

    order.enqueue()
    assert (jobs.run_ready(), effects) == (1, ["charge", "refund"])


def test_cp_05_a_join_raises_for_a_dead_child_unless_that_is_allowed(app, jobs):
    child = app.task(refuse)

    @app.task
    def parent(**options):
        esker.job().spawn("parts", child, [{}])
        return esker.job().join("parts", **options).dead

    @app.task
    async def async_parent(**options):
        await esker.async_job().spawn("parts", child, [{}])
        return (await esker.async_job().join("parts", DAY, **options)).dead

    for task in (parent, async_parent):
        strict, tolerant = task.enqueue(), task.enqueue(allow_dead=True)
        jobs.run_ready()
        with pytest.raises(esker.JobFailed, match="DeadChildren"):
            strict.result(0)
        assert tolerant.result(0) == 1


def test_cp_12_a_cancellation_includes_the_children(app, jobs):
    child = app.queue("unserved")

    @app.task
    def parent():
        esker.job().spawn("parts", child, [{}])
        esker.job().join("parts")

    for options, left in [({}, 0), ({"children": False}, 1)]:
        job = parent.enqueue()
        jobs.run_ready()
        assert (len(child.jobs("ready")), job.cancel(**options), len(child.jobs("ready"))) == (1, True, left)


def test_cp_24_a_retried_step_keeps_its_lock(app, jobs):
    fences, failures = [], [esker.Retry("later", delay=1)]

    def write():
        if failures:
            raise failures.pop()

    @app.task
    def update():
        with app.lock("stock") as lock:
            fences.append(lock.fence)
            esker.job().step("read", int)
            esker.job().step("write", write)
        esker.job().sleep("rest", 60)

    job = update.enqueue()
    assert (jobs.run_ready(), fences, failures, job.status().state) == (1, [1], [], "pending")


@pytest.mark.parametrize(("is_beside", "state"), [(True, "done"), (False, "dead")])
def test_cp_24_only_a_replayed_step_in_the_block_of_a_lock_makes_its_job_dead(app, jobs, is_beside, state):
    @app.task
    async def update():
        job, has_lock = esker.async_job(), asyncio.Event()

        async def read():
            await has_lock.wait()
            await job.step("read", int)

        reading = asyncio.create_task(read()) if is_beside else read()
        async with app.alock("stock"):
            has_lock.set()
            await reading
            if job.attempt == 1:
                raise esker.Retry("again", delay=0)
            await job.step("write", int)

    job = update.enqueue()
    jobs.run_ready()
    assert job.status().state == state


def test_cq_27_the_options_of_a_task_hold_whoever_enqueues(world):
    payouts = []

    @world.app.task(max_attempts=1)
    def payout(source):
        payouts.append(source)
        raise OSError

    with Jobs(world.app, world.url) as jobs:
        jobs.run_ready()
        world.esker("queue", "enqueue", "payout", '{"source": "command"}')
        values = """('payout', '{"source": "SQL"}')"""
        in_sqlite = f"INSERT INTO esker_enqueue_job (queue, payload) VALUES {values}"
        world.sql(f"SELECT esker.enqueue_job{values}" if world.is_postgres else in_sqlite)
        world.enqueue("payout", source="service")
        world.enqueue("payout", {"max_attempts": 2}, source="twice")
        jobs.advance(3600)
        finish(jobs)
    assert sorted(payouts) == ["SQL", "command", "service", "twice", "twice"]


def test_cd_09_a_task_cannot_take_the_schedule_of_another(app, jobs):
    runs = []
    digest, invoice = (app.task(name=name)(lambda: runs.append(esker.job().queue)) for name in ("digest", "invoice"))
    digest.schedule("for ada", "@every 1m")
    with pytest.raises(esker.Error, match="another task has a schedule"):
        invoice.schedule("for ada", "@every 1m")
    jobs.advance(60)
    assert (jobs.run_ready(), runs) == (1, ["digest"])


def test_cj_63_each_job_can_be_asked_for_its_result(world):
    results = {"number": 7, "nothing": None, "no JSON": object(), "too large": "x" * (2 << 20)}
    task = world.app.task(name="compute")(lambda kind: results[kind])
    with Jobs(world.app, world.url) as jobs:
        number, nothing, no_json, too_large = map(task.enqueue, results)
        cancelled = task.enqueue("number")
        cancelled.cancel()
        assert (jobs.run_ready(), task.jobs("dead")) == (4, [])

        assert (number.result(0), nothing.result(0), nothing.status()) == (7, None, None)
        unknown = task.job(99)
        for job, reason in [(no_json, "not JSON"), (too_large, "large"), (cancelled, "cancelled"), (unknown, "99")]:
            with pytest.raises(esker.Error, match=reason) as raised:
                job.result(0)
            assert not isinstance(raised.value, esker.JobFailed)


@pytest.mark.parametrize(
    ("option", "value", "key"),
    [
        ("on_repeat", "replace", "unique_key"),
        ("serial_limit", 2, "serial_key"),
        ("idempotency_ttl_s", 9, "idempotency_key"),
    ],
)
def test_work_66_an_option_without_its_key_is_refused(app, jobs, option, value, key):
    task = app.queue("q").using(**{option: value})
    for enqueue in (
        task.enqueue,
        lambda: task.enqueue_many([{}]),
        lambda: app.queue("q").enqueue_many([{}], options=[{option: value}]),
        lambda: task.schedule("often", "@daily"),
    ):
        with pytest.raises(TypeError, match=f"{option} applies only to a job with a {key}"):
            enqueue()
    task.using(**{key: "k"}).enqueue()
    app.task(name="declares", **{option: value})(lambda: None).enqueue()


def test_work_50_a_subscription_after_an_offset_beyond_the_newest_raises(app):
    app.publish("s", 1)
    with app.subscribe("s", after=500) as events, pytest.raises(esker.Error, match="500"):
        next(events)


def test_work_16_a_task_without_steps_leaves_its_background_work_alone(app, jobs):
    background, has_lock, may_end = [], asyncio.Event(), asyncio.Event()

    async def hold():
        await esker.async_job().report(1)
        async with app.alock("cache") as lock:
            has_lock.set()
            await may_end.wait()
            return lock.is_held

    @app.task
    async def begin():
        background.append(asyncio.create_task(hold()))
        await has_lock.wait()

    async def main():
        await begin.aenqueue()
        await jobs.arun_ready()
        may_end.set()
        return await background[0]

    assert asyncio.run(main())
