"""The package for Python: drivers, streams and locks, forks, and the fixture for tests."""

import asyncio
import http.client
import re
import sqlite3
import sys
import threading
from datetime import UTC, datetime, timedelta

import asyncpg
import esker
import psycopg
import pytest
import sqlalchemy
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from conftest import APPS, MAX_WAIT, until
from esker.alembic import include_name
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session


def alchemy_url(world, sqlite="sqlite", postgres="psycopg"):
    return (
        world.url.replace("postgres:", f"postgresql+{postgres}:") if world.is_postgres else f"{sqlite}:///{world.url}"
    )


def effects(world, connection, is_in_transaction=True):
    job = (
        world.app.queue("q", tenant="a", tenant_limit=2, attempts_per_step=True)
        .using(connection, delay=0.5)
        .enqueue(text="50% é :a ?")
    )
    assert job.signal("go", connection=connection) and not job.signal("go", connection=connection)
    assert job.send("more", [1], connection=connection)
    offset = world.app.publish("s", {"n": 1}, key="k", connection=connection)
    world.app.save_offset("s", "c", offset, connection=connection if is_in_transaction else None)
    world.app.notify("news", connection=connection)
    return job


async def async_effects(world, connection):
    job = await world.app.queue("q").using(connection, run_at=datetime.now(UTC)).aenqueue(text="50% é :a ?")
    assert await job.asignal("go", connection=connection) and not await job.asignal("go", connection=connection)
    assert await job.asend("more", [1], connection=connection)
    offset = await world.app.apublish("s", {"n": 1}, key="k", connection=connection)
    await world.app.asave_offset("s", "c", offset, connection=connection)
    await world.app.anotify("news", connection=connection)
    return job


def check_only(world, job):
    assert job.status().state == "pending"
    listed = world.esker("queue", "jobs", "q", "--json")
    assert listed.count("50% é :a ?") == 1
    assert [(event.offset, event.key, event.payload) for event in world.app.read("s")] == [(1, "k", {"n": 1})]
    assert world.app.read("s", "c") == []


@pytest.mark.parametrize("driver", ["plain", "connection", "session"])
def test_work_07_effects_commit_and_roll_back_with_a_connection(world, driver):
    world.app.migrate()
    engine = sqlalchemy.create_engine(alchemy_url(world), poolclass=sqlalchemy.NullPool)
    with {"plain": world.connect, "connection": engine.connect, "session": lambda: Session(engine)}[
        driver
    ]() as connection:
        effects(world, connection)
        connection.rollback()
        job = effects(world, connection)
        assert job.status() is None
        connection.commit()
    check_only(world, job)


def test_work_07_effects_commit_at_once_under_autocommit(world):
    world.app.migrate()
    connection = (
        psycopg.connect(world.url, autocommit=True)
        if world.is_postgres
        else sqlite3.connect(world.url, isolation_level=None)
    )
    check_only(world, effects(world, connection, is_in_transaction=False))
    connection.close()


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg", "session", "aiosqlite"])
def test_work_07_effects_commit_and_roll_back_with_an_asynchronous_connection(request, driver):
    world = request.getfixturevalue("on_sqlite" if driver == "aiosqlite" else "on_postgres")
    world.app.migrate()

    async def transaction(end):
        if driver in ("session", "aiosqlite"):
            engine = create_async_engine(
                alchemy_url(world, "sqlite+aiosqlite", "asyncpg"), poolclass=sqlalchemy.NullPool
            )
            connection = AsyncSession(engine)
        else:
            connection = await (asyncpg.connect if driver == "asyncpg" else psycopg.AsyncConnection.connect)(world.url)
        if driver == "asyncpg":
            await connection.execute("BEGIN")
        with pytest.raises(TypeError, match="asynchronous"):
            effects(world, connection)
        job = await async_effects(world, connection)
        await (connection.execute(end) if driver == "asyncpg" else getattr(connection, end)())
        await connection.close()
        return job

    asyncio.run(transaction("rollback"))
    check_only(world, asyncio.run(transaction("commit")))


def test_db_37_the_advised_call_creates_the_tables(on_postgres):
    task = on_postgres.app.task(name="t")(lambda: None)
    with on_postgres.connect() as connection, pytest.raises(esker.Error) as raised:
        task.using(connection).enqueue()

    eval(str(raised.value).split("`")[1], {"app": on_postgres.app})

    with on_postgres.connect() as connection:
        assert task.using(connection).enqueue()


def test_work_07_mistakes_get_clear_errors(world):
    task = world.app.task(name="t")(lambda to: None)
    with world.connect() as connection, pytest.raises(esker.Error, match=r"app\.migrate"):
        task.using(connection).enqueue("a")
    for mistake, error in [
        (lambda: task.enqueue(too="a"), TypeError),
        (lambda: task.enqueue(object()), TypeError),
        (lambda: task.enqueue(float("nan")), ValueError),
        (lambda: task.using(dealy=1), TypeError),
        (lambda: task.using(run_at=datetime(2030, 1, 1)), ValueError),
        (lambda: task.using(max_attempts=0).enqueue("a"), esker.Error),
        (lambda: world.app.task(name="t")(lambda: None), ValueError),
        (lambda: task.enqueue("a").result(0.05), TimeoutError),
        (lambda: task.job(99).result(), esker.Error),
        (esker.job, esker.Error),
        (lambda: task.using(delay="5m"), TypeError),
        (lambda: esker.Snooze("5m"), TypeError),
        (lambda: esker.App("host=db password=secret"), ValueError),
    ]:
        with pytest.raises(error):
            mistake()


def test_work_07_alembic_leaves_the_tables_alone(world):
    world.sql("CREATE TABLE forgotten (id int)")
    world.app.migrate()
    with sqlalchemy.create_engine(alchemy_url(world), poolclass=sqlalchemy.NullPool).connect() as connection:
        context = MigrationContext.configure(connection, opts={"include_name": include_name, "include_schemas": True})
        assert [(change, table.name) for change, table in compare_metadata(context, sqlalchemy.MetaData())] == [
            ("remove_table", "forgotten")
        ]


def test_work_05_readers_and_listeners_are_woken_and_a_lock_has_one_holder(world):
    other = esker.App(world.url)
    with world.app.listen("news") as listener:
        assert not listener.wait(0)
        other.notify("news")
        assert listener.wait(MAX_WAIT)
    assert world.app.read("s", wait=0.05) == []
    threading.Timer(0.05, world.esker, ["stream", "publish", "s", "no JSON"]).start()
    assert world.app.read("s", "c", wait=MAX_WAIT)[0].payload == b"no JSON"
    with world.app.lock("report") as first, pytest.raises(TimeoutError), other.lock("report", timeout=0):
        pass
    with pytest.raises(esker.Error, match="was lost"), other.lock("report", ttl=2, timeout=0) as second:
        assert second.is_held and second.fence > first.fence
        world.esker("lock", "release", "report")
        until(lambda: not second.is_held)
    other.close()
    holder = f"import esker, os\nwith esker.App({world.url!r}).lock('report', ttl=9000): os.kill(os.getpid(), 9)"
    assert world.run(sys.executable, "-c", holder).returncode == -9
    with world.app.lock("report", timeout=MAX_WAIT):
        pass


def test_work_06_a_test_runs_all_ready_jobs_and_moves_the_clock(world, esker_jobs):
    app, seen = esker.App("untouched.db"), []

    @app.task(keep_done=timedelta(days=30))
    def remind(to):
        job = esker.job()
        for day in range(7):
            if job.receive("paid", timedelta(days=1)):
                return "paid"
            job.step(f"mail {day}", seen.append, to)

    @app.task(schedule="0 3 * * *")
    async def nightly():
        seen.append("nightly")

    @app.task
    def nested():
        esker.job().step("outer", esker.job().sleep, "inner", 1)

    jobs = esker_jobs(app, world.url)
    job, wrong = remind.enqueue("ada"), nested.enqueue()
    assert (jobs.run_ready(), seen) == (2, [])
    assert "cannot be nested" in wrong.status().last_error
    jobs.advance(timedelta(days=1))
    with world.connect() as connection:
        later = remind.using(connection, delay=60).enqueue("bob")
        connection.commit()
    assert (jobs.run_ready(), sorted(seen)) == (2, ["ada", "nightly"])
    assert job.send("paid") and later.send("paid") and jobs.run_ready() == 1
    jobs.advance(60)
    assert (jobs.run_ready(), job.result(), later.result()) == (1, "paid", "paid")


def test_work_04_an_odd_task_fails_its_job_and_holds_up_nothing(on_sqlite):
    on_sqlite.sql("CREATE TABLE rows (n)")
    on_sqlite.start(sys.executable, "-m", "esker", "worker", APPS / "odd/jobs.py", "--processes=1")
    errors = {
        "step_in_transaction": "has a transaction open",
        "async_step_in_transaction": "has a transaction open",
        "leaves_transaction": "has left a transaction open",
        "raises_in_transaction": "oops",
        "exits_in_subtask": "SystemExit",
        "interrupts": "KeyboardInterrupt",
        "unprintable": "Unprintable",
        "steps_in_threads": "another thread",
        "leaves_pool": "TimeoutError",
        "wrapped": "the body has run",
    }
    for task, error in errors.items():
        with pytest.raises(esker.JobFailed, match=error):
            on_sqlite.enqueue(task, {"max_attempts": 1}).result(MAX_WAIT)
    assert on_sqlite.sql("SELECT * FROM rows") == []
    assert not any("a process has ended" in line for line in on_sqlite.read("stderr"))


def test_work_07_enqueueing_works_after_the_forks_of_gunicorn(world):
    (world.folder / "web.py").write_text(
        "import esker, os\ntask = esker.App(os.environ['DATABASE_URL']).queue('q')\ntask.enqueue()\n"
        "def app(_, start):\n    start('200 OK', [])\n    return [b'%d' % task.enqueue().id]\n"
    )
    world.start(sys.executable, "-m", "gunicorn", "--preload", "--workers=2", "--bind=127.0.0.1:0", "web:app")
    port = until(lambda: re.search(r"Listening at: \S+:(\d+)", "\n".join(world.read("stderr"))))[1]
    ids = set()
    for _ in range(10):
        connection = http.client.HTTPConnection("127.0.0.1", port)
        connection.request("GET", "/")
        ids.add(int(connection.getresponse().read()))
    assert len(ids) == 10
