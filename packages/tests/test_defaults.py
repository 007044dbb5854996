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
