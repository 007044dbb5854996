"""Keys and limits across tasks, a customer's jobs, and plans that an app undoes. customers.test.mjs is for Node."""

import asyncio
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import asdict
from typing import Any

import aiosqlite
import asyncpg
import esker
import psycopg
import pytest
from conftest import APPS, World, until
from esker.testing import Jobs
from sqlalchemy import NullPool, create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

ADA: esker.JobOptions = {"tenant": "ada", "tenant_limit": 1}


def start_worker(world: World, language: str, tasks: str) -> None:
    script = [sys.executable, APPS / "customers.py"] if language == "python" else ["node", APPS / "customers.mjs"]
    world.start(*script, TASKS=tasks)


def lines_of(world: World, owner: str) -> list[str]:
    return [line.replace(f" of {owner}", "") for line in world.read() if f" of {owner} " in line]


def test_work_70_to_75_in_node(world: World) -> None:
    done = world.run("node", "--test", APPS / "node-runs/customers.test.mjs")
    assert done.returncode == 0, done.stdout + done.stderr


def test_work_70_a_serial_key_orders_the_tasks_of_a_python_worker_and_a_node_worker(world: World) -> None:
    world.enqueue("create_account", {"serial_key": "user 7"}, waits=True)
    world.enqueue("delete_account", {"serial_key": "user 7"})
    start_worker(world, "python", "create_account")
    start_worker(world, "node", "delete_account")
    until(lambda: lines_of(world, "user 7"))

    # This later job shows that the second worker has passed over the first one.
    world.enqueue("delete_account", {"serial_key": "user 8"})
    until(lambda: len(lines_of(world, "user 8")) == 2)
    assert lines_of(world, "user 7") == ["create_account begins"]

    world.touch("go")
    until(lambda: len(world.read()) == 6)
    assert lines_of(world, "user 7")[1:] == ["create_account ends", "delete_account begins", "delete_account ends"]


def test_work_70_a_tenant_with_a_limit_of_1_runs_one_of_three_tasks_at_a_time(world: World, language: str) -> None:
    tasks = ["export_orders", "export_users", "export_invoices"]
    for task in tasks:
        world.enqueue(task, ADA, waits=True)
    for task in tasks:
        world.enqueue(task, {"tenant": "bob", "tenant_limit": 3})
    start_worker(world, language, " ".join(tasks))
    until(lambda: len(lines_of(world, "bob")) == 6 and lines_of(world, "ada"))
    counts = world.app.jobs(tenant="ada", limit=0).counts
    assert (counts.running, counts.ready) == (1, 2)

    world.touch("go")
    until(lambda: len(world.read()) == 12)
    assert [line.split()[1] for line in lines_of(world, "ada")] == ["begins", "ends"] * 3


def test_work_70_a_job_shows_its_tenant_and_keys(world: World) -> None:
    seen = []

    def record(job: Any) -> None:
        seen.append((job.tenant, job.serial_key, job.unique_key))

    @world.app.middleware
    def around(job: esker.JobInfo) -> Iterator[None]:
        record(job)
        yield

    @world.app.task(keep_done=60)
    def export() -> None:
        record(esker.job())

    with Jobs(world.app, world.url) as jobs:
        for options, expected in [(ADA | {"serial_key": "s", "unique_key": "u"}, ("ada", "s", "u")), ({}, (None,) * 3)]:
            seen.clear()
            job = export.using(**options).enqueue()
            record(job.status())
            jobs.run_ready()
            record(job.status())
            record(world.app.jobs().jobs[0])
            assert seen == [expected] * 5


@pytest.mark.parametrize("shared", [{"serial_key": "user 7"}, ADA], ids=["serial key", "tenant"])
def test_work_70_waiting_for_a_job_behind_ones_own_raises(world: World, shared: esker.JobOptions) -> None:
    errors = []
    inner = world.app.task(name="inner")(lambda: None)

    @world.app.task
    def outer() -> None:
        with pytest.raises(esker.Error) as raised:
            inner.using(**shared).enqueue().result(timeout=5)
        errors.append(raised.value)

    @world.app.task
    async def async_outer() -> None:
        with pytest.raises(esker.Error) as raised:
            await (await inner.using(**shared).aenqueue()).aresult(timeout=5)
        errors.append(raised.value)

    with Jobs(world.app, world.url) as jobs:
        for task in (outer, async_outer):
            task.using(**shared).enqueue()
            assert jobs.run_ready() == 2
    word = "tenant" if "tenant" in shared else "serial key"
    assert [word in str(error) for error in errors] == [True, True], errors


def test_work_70_spawning_under_ones_own_serial_key_fails_the_job(world: World) -> None:
    child = world.app.task(name="child", serial_key="user 7")(lambda: None)
    parent = world.app.task(name="parent", serial_key="user 7")(lambda: esker.job().spawn("parts", child, [{}]))
    with Jobs(world.app, world.url) as jobs:
        parent.enqueue()
        jobs.run_ready()
        [job] = world.app.jobs().jobs
    assert (job.task, job.state) == ("parent", "dead") and "serial key" in job.last_error


def test_work_71_one_call_lists_and_counts_a_customers_jobs(world: World) -> None:
    app = world.app

    @app.task(keep_done=60)
    def export(month: int) -> None:
        esker.job().report({"rows": 5})

    @app.outbox("webhooks")
    def deliver() -> None:
        raise esker.Fail("refused")

    def ids(**query: Any) -> list[int]:
        return [job.id for job in app.jobs(**query).jobs]

    with Jobs(app, world.url) as jobs:
        done = export.using(**ADA).enqueue(3).id
        dead = deliver.using(**ADA).enqueue().id
        jobs.run_ready()
        later = export.using(**ADA, delay=60, unique_key="april").enqueue(4).id
        ready = app.queue("mail").using(**ADA, serial_key="user 7").enqueue().id
        other = export.using(tenant="bob", tenant_limit=1).enqueue(5).id

        page = app.jobs(tenant="ada")
        assert asdict(page.counts) == {"ready": 1, "scheduled": 1, "running": 0, "dead": 1, "done": 1, "is_cut": False}
        assert [(job.id, job.task, job.state) for job in page.jobs] == [
            (ready, "mail", "ready"),
            (later, "export", "scheduled"),
            (dead, "webhooks", "dead"),
            (done, "export", "done"),
        ]
        *_, failed, finished = page.jobs
        assert (finished.payload, finished.progress, finished.done_at) == ({"month": 3}, {"rows": 5}, app._now)
        assert (failed.attempts, failed.last_error, failed.done_at) == (1, "refused", None)
        assert app.queue(failed.queue).job(failed.id).status().state == "dead"

        assert ids(task=export) == ids(task="export") == [other, later, done]
        assert ids(task=deliver) == ids(task="webhooks") == ids(state="dead") == [dead]
        assert (ids(key="april"), ids(key="user 7"), ids(tenant="cy")) == ([later], [ready], [])
        assert ids(tenant="ada", state=["ready", "done"], oldest_first=True) == [done, ready]
        assert [job.id for job in export.jobs("done")] == [done]

        first = app.jobs(tenant="ada", limit=3)
        last = asyncio.run(app.ajobs(tenant="ada", limit=3, after=first.next))
        assert (first.jobs + last.jobs, last.counts, last.next) == (page.jobs, page.counts, None)
        assert (ids(limit=0), app.jobs(limit=0).counts.ready) == ([], 2)


def test_work_71_a_wrong_or_missing_filter_is_refused(on_sqlite: World) -> None:
    app = on_sqlite.app
    for query in ({"tenant": None}, {"key": None}, {"task": None}, {"state": None}, {"customer": "ada"}, {"task": 7}):
        with pytest.raises(TypeError, match="filter"):
            app.jobs(**query)
    with pytest.raises(TypeError, match="filter"):
        app.schedules(prefix=None)
    for name, value in [("tenant", 7), ("key", 7), ("after", "5"), ("limit", "2")]:
        with pytest.raises(TypeError, match=f"{name} must be a"):
            app.jobs(**{name: value})
    for query, error in [
        ({"state": "pending"}, "the state must be"),
        ({"state": []}, "is empty"),
        ({"limit": 1001}, "from 0 to 1000"),
    ]:
        with pytest.raises(esker.Error, match=error):
            app.jobs(**query)
    app.queue("q").enqueue()
    with pytest.raises(esker.Error):
        app.jobs(tenant="")


def test_work_72_deleting_a_dead_job_frees_its_serial_key(world: World) -> None:
    @world.app.task(serial_key="user 7")
    def fail() -> None:
        raise esker.Fail("no")

    with Jobs(world.app, world.url) as jobs:
        first, second = fail.enqueue(), fail.enqueue()
        assert jobs.run_ready() == 1
        assert [second.delete_dead(), first.delete_dead(), first.delete_dead()] == [False, True, False]
        assert (jobs.run_ready(), asyncio.run(second.adelete_dead())) == (1, True)


def test_work_72_a_cancellation_in_a_transaction_can_keep_the_children(world: World) -> None:
    @world.app.task
    def parent() -> None:
        esker.job().spawn("parts", world.app.queue("child"), [{}])
        esker.job().join("parts")

    with Jobs(world.app, world.url) as jobs, world.connect() as connection:
        first, second = parent.enqueue(), parent.enqueue()
        jobs.run_ready()
        assert not world.app.queue("other").job(first.id).cancel(connection=connection)
        assert first.cancel(connection=connection) and second.cancel(connection=connection, children=False)
        connection.commit()
        assert [job.task for job in world.app.jobs().jobs] == ["child"]


def sqlalchemy_url(world: World, sqlite: str, postgres: str) -> str:
    return (
        f"postgresql+{postgres}://{world.url.partition('://')[2]}" if world.is_postgres else f"{sqlite}:///{world.url}"
    )


@contextmanager
def connect(world: World, library: str) -> Iterator[Any]:
    if library == "driver":
        with world.connect() as connection:
            yield connection
    else:
        with Session(create_engine(sqlalchemy_url(world, "sqlite", "psycopg"), poolclass=NullPool)) as session:
            yield session


@asynccontextmanager
async def transaction(world: World, library: str, commits: bool) -> AsyncIterator[Any]:
    if library == "asyncpg":
        connection = await asyncpg.connect(world.url)
        ending = connection.transaction()
        await ending.start()
    elif library == "sqlalchemy":
        engine = create_async_engine(sqlalchemy_url(world, "sqlite+aiosqlite", "asyncpg"), poolclass=NullPool)
        connection = ending = AsyncSession(engine)
    else:
        open_connection = psycopg.AsyncConnection.connect if world.is_postgres else aiosqlite.connect
        connection = ending = await open_connection(world.url)
    try:
        yield connection
        await (ending.commit() if commits else ending.rollback())
    finally:
        await connection.close()


def plans(app: esker.App) -> tuple[int, list[str]]:
    return app.jobs().counts.ready, [schedule.name for schedule in app.schedules()]


@pytest.mark.parametrize("library", ["driver", "sqlalchemy"])
def test_work_73_a_rollback_undoes_a_cancellation_and_a_schedule(world: World, library: str) -> None:
    app, runs = world.app, []
    report = app.task(name="report")(lambda user: runs.append(user))
    with Jobs(app, world.url) as jobs, connect(world, library) as db:
        job = report.enqueue("cancelled")
        report.schedule("old", "@every 1m", {"user": "removed"})
        for end, expected in [(db.rollback, (1, ["old"])), (db.commit, (0, ["new"]))]:
            assert [report.using(db).job(job.id).cancel(), job.cancel(connection=db)] == [True, False]
            assert report.using(db).schedule("new", "@every 1m", {"user": "adä"}) == app._now + 60
            assert [app.unschedule("old", connection=db) for _ in range(2)] == [True, False]
            with pytest.raises(esker.Error, match="often"):
                report.using(db).schedule("wrong", "often", {"user": "ada"})
            with pytest.raises(esker.Error, match='another task has a schedule with the name "new"'):
                app.queue("other").using(db).schedule("new", "@daily")
            end()
            assert plans(app) == expected
        jobs.advance(60)
        jobs.run_ready()
    assert runs == ["adä"]


@pytest.mark.parametrize(
    ("world", "library"),
    [(engine, library) for engine in ("sqlite", "postgres") for library in ("driver", "sqlalchemy")]
    + [("postgres", "asyncpg")],
    indirect=["world"],
)
def test_work_73_the_same_holds_on_an_asynchronous_connection(world: World, library: str) -> None:
    app = world.app
    report = app.queue("report")
    job = report.enqueue()
    report.schedule("old", "@daily")

    async def change(commits: bool) -> None:
        async with transaction(world, library, commits) as db:
            assert [await report.using(db).job(job.id).acancel(), await job.acancel(connection=db)] == [True, False]
            assert await report.using(db).aschedule("new", "@daily") > 0
            assert [await app.aunschedule("old", connection=db) for _ in range(2)] == [True, False]
            with pytest.raises(esker.Error, match="another task"):
                await app.queue("other").using(db).aschedule("new", "@daily")

    for commits, expected in [(False, (1, ["old"])), (True, (0, ["new"]))]:
        asyncio.run(change(commits))
        assert plans(app) == expected


def test_work_73_the_program_can_start_while_the_transaction_has_the_write_lock(on_sqlite: World) -> None:
    on_sqlite.app.migrate()
    with on_sqlite.connect() as db:
        db.execute("BEGIN IMMEDIATE")
        on_sqlite.app.queue("report").using(db).schedule("new", "@daily")
        db.commit()
    assert plans(on_sqlite.app) == (0, ["new"])


def test_work_74_run_time_schedules_are_listed_read_and_paused(world: World) -> None:
    app, runs = world.app, []
    app.task(name="declared", schedule="@yearly")(lambda: None)
    report = app.task(name="report")(lambda user: runs.append(user))

    def names(**query: Any) -> list[str]:
        return [schedule.name for schedule in app.schedules(**query)]

    with Jobs(app, world.url) as jobs:
        jobs.run_ready()
        for user in ("bob", "ada"):
            next_at = report.schedule(f"{user}/report", "@every 1m", {"user": user}, latest_only=True)
        app.outbox_queue("webhooks").schedule("ada/ping", "@yearly")

        assert names() == ["ada/ping", "ada/report", "bob/report"]
        assert (names(prefix="ada/"), names(task=report)) == (names()[:2], names()[1:])
        assert names(after="ada/ping", limit=1) == ["ada/report"]
        assert [schedule.task for schedule in asyncio.run(app.aschedules(prefix="ada/"))] == ["webhooks", "report"]
        assert (app.get_schedule("declared").is_declared, asyncio.run(app.aget_schedule("none"))) == (True, None)

        assert (app.pause_schedule("ada/report"), asyncio.run(app.apause_schedule("none"))) == (True, False)
        assert app.get_schedule("ada/report") == esker.Schedule(
            name="ada/report",
            spec="@every 1m",
            task="report",
            queue="report",
            payload={"user": "ada"},
            next_at=next_at,
            is_paused=True,
            latest_only=True,
            is_declared=False,
        )
        jobs.advance(60)
        jobs.run_ready()
        assert runs == ["bob"]

        assert (app.resume_schedule("ada/report"), asyncio.run(app.aresume_schedule("none"))) == (True, False)
        jobs.advance(60)
        jobs.run_ready()
        assert sorted(runs) == ["ada", "bob", "bob"]


def test_work_74_a_run_time_schedule_takes_the_present_options_of_its_task(world: World) -> None:
    runs = {}

    def report(name: str) -> None:
        job = esker.job()
        runs[name] = (job.max_attempts, job.serial_key, job.tenant)

    old = world.app.task(max_attempts=5, serial_key="old", tenant_limit=2)(report)
    with Jobs(world.app, world.url), world.connect() as db:
        old.schedule("plain", "@every 1m", {"name": "plain"})
        old.using(max_attempts=7, tenant="ada").schedule("given", "@every 1m", {"name": "given"})
        world.app.queue("report", max_attempts=8).schedule("foreign", "@every 1m", {"name": "foreign"})
        old.using(db).schedule("in SQL", "@every 1m", {"name": "in SQL"})
        db.commit()

    deployed = esker.App(world.url)
    deployed.task(max_attempts=9, serial_key="new")(report)
    with Jobs(deployed, world.url) as jobs:
        jobs.advance(61)
        jobs.run_ready()
    present = (9, "new", None)
    assert runs == {"plain": present, "in SQL": present, "given": (7, "new", "ada"), "foreign": (8, "new", None)}


def test_work_75_another_service_fills_an_outbox_by_its_name(world: World) -> None:
    delivered = []
    world.app.migrate()
    webhooks = world.app.outbox_queue("webhooks", serial_key="order 7")
    webhooks.enqueue(number=1)
    webhooks.enqueue_many([{"number": 2}])
    with world.connect() as db:
        for end in (db.rollback, db.commit):
            webhooks.using(db).enqueue(number=3)
            end()

    deliverer = esker.App(world.url)
    deliverer.outbox("webhooks")(lambda number: delivered.append((number, esker.job().max_attempts)))
    with Jobs(deliverer, world.url) as jobs:
        jobs.run_ready()
    assert delivered == [(1, 5), (2, 5), (3, 5)]
