"""An app finds, lists, pauses, redrives and schedules its own jobs. managing.test.mjs has the same for Node."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict

import esker
import pytest
from conftest import APPS
from esker.testing import Jobs
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import create_async_engine


def test_work_39_the_package_for_node_manages_its_jobs(world):
    done = world.run("node", "--test", APPS / "node-runs/managing.test.mjs")
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("key", ["unique_key", "idempotency_key"])
def test_work_39_a_handle_says_whether_its_enqueue_was_a_repeat(world, key):
    world.app.migrate()
    queue = world.app.queue("q")
    with world.connect() as connection:
        for number, task in enumerate([queue, queue.using(connection)]):
            first, repeat, other = (task.using(**{key: f"{name} {number}"}).enqueue() for name in "aab")
            assert [job.is_repeat for job in (first, repeat, other, task.enqueue())] == [False, True, False, False]
            assert first.id == repeat.id != other.id
        connection.commit()

    assert queue.find(**{key: "a 1"}).id == asyncio.run(queue.afind(**{key: "a 1"})).id == first.id
    assert queue.find(**{key: "c"}) is None
    for keys in ({}, {"unique_key": "a", "idempotency_key": "a"}):
        with pytest.raises(esker.Error, match="either"):
            queue.find(**keys)


def test_work_39_the_connections_of_sqlalchemy_learn_of_a_repeat(world):
    world.app.migrate()
    url = (
        f"postgresql+asyncpg://{world.url.partition('://')[2]}"
        if world.is_postgres
        else f"sqlite+aiosqlite:///{world.url}"
    )

    async def enqueue_twice():
        async with create_async_engine(url, poolclass=NullPool).begin() as connection:
            task = world.app.queue("q", unique_key="key").using(connection)
            return [(await task.aenqueue()).is_repeat for _ in range(2)]

    assert asyncio.run(enqueue_twice()) == [False, True]


def test_work_39_one_of_several_concurrent_transactions_has_stored_the_job(world):
    world.app.migrate()

    def request(_):
        with world.connect() as connection:
            job = world.app.queue("q", idempotency_key="key").using(connection).enqueue()
            connection.commit()
            return job.is_repeat

    with ThreadPoolExecutor(5) as pool:
        assert sorted(pool.map(request, range(5))) == [False] + [True] * 4


def test_work_40_jobs_are_listed_by_state_in_pages_and_redriven(world):
    running = []

    @world.app.task(max_attempts=1)
    def fail(number):
        running.extend(job.payload for job in fail.jobs("running"))
        raise esker.Fail("no")

    with Jobs(world.app, world.url) as jobs:
        ids = fail.enqueue_many([{"number": number} for number in range(3)])
        later = fail.using(delay=60).enqueue(3)
        pages = [fail.jobs("ready", after=after, limit=2) for after in (0, ids[1], ids[2])]
        assert [[job.id for job in page] for page in pages] == [ids[:2], ids[2:], []]
        [job] = fail.jobs("scheduled", limit=1000)
        assert (job.id, job.payload, job.run_at - job.created_at) == (later.id, {"number": 3}, 60)

        fail.pause()
        assert jobs.run_ready() == 0
        fail.resume()
        assert jobs.run_ready() == 3
        assert running == [{"number": number} for number in range(3)]
        assert [(job.attempts, job.last_error) for job in fail.jobs("dead")] == [(1, "no")] * 3

        assert [fail.job(ids[0]).redrive(), fail.job(ids[0]).redrive(), later.redrive()] == [True, False, False]
        assert (fail.redrive_all(), len(fail.jobs("ready")), fail.jobs("dead")) == (2, 3, [])


def test_work_40_a_page_has_1_to_1000_jobs(on_sqlite):
    queue = on_sqlite.app.queue("q")
    ids = queue.enqueue_many([{}] * 1001)

    for jobs in (queue.jobs, lambda *args, **kwargs: asyncio.run(queue.ajobs(*args, **kwargs))):
        assert [len(jobs("ready", **limit)) for limit in ({}, {"limit": 1}, {"limit": 1000})] == [100, 1, 1000]
        assert [job.id for job in jobs("ready", after=ids[-2])] == ids[-1:]
        assert jobs("dead") == []


def test_work_40_all_dead_jobs_are_redriven_even_if_they_need_several_slices(on_sqlite):
    task = on_sqlite.app.task(name="q", expires_after=60)(lambda: None)
    with Jobs(on_sqlite.app, on_sqlite.url) as jobs:
        task.enqueue_many([{}] * 251)
        jobs.advance(61)
        jobs.run_ready()
        assert (task.redrive_all(), task.jobs("dead")) == (251, [])


def test_work_40_mistakes_are_refused(on_sqlite):
    queue = on_sqlite.app.queue("q")
    for limit in (0, 1001):
        with pytest.raises(esker.Error, match="from 1 to 1000"):
            queue.jobs("ready", limit=limit)
    with pytest.raises(esker.Error, match="ready, scheduled, running or dead"):
        queue.jobs("pending")
    with on_sqlite.connect() as connection:
        for change in ("pause", "resume", "redrive_all"):
            with pytest.raises(TypeError, match="transaction"):
                getattr(queue.using(connection), change)()
            with pytest.raises(TypeError, match="transaction"):
                asyncio.run(getattr(queue.using(connection), f"a{change}")())


def test_work_40_each_call_has_an_asynchronous_form(on_sqlite):
    @on_sqlite.app.task
    async def fail(number=0):
        raise esker.Fail("no")

    async def manage(jobs):
        job = await fail.using(idempotency_key="key").aenqueue(1)
        assert (await fail.using(idempotency_key="key").aenqueue(2)).is_repeat
        assert (await fail.afind(idempotency_key="key")).id == job.id
        await fail.apause()
        assert await jobs.arun_ready() == 0
        await fail.aresume()
        assert (await jobs.arun_ready(), await job.aredrive(), await jobs.arun_ready()) == (1, True, 1)
        assert await fail.aredrive_all() == 1
        assert [each.id for each in await fail.ajobs("ready")] == [job.id]
        assert ((await job.astatus()).payload, await job.acancel()) == ({"number": 1}, True)

        await fail.aschedule("each minute", "@every 1m", {"number": 2}, latest_only=True)
        jobs.advance(120)
        assert (await jobs.arun_ready(), await on_sqlite.app.aunschedule("each minute")) == (1, True)

    with Jobs(on_sqlite.app, on_sqlite.url) as jobs:
        asyncio.run(manage(jobs))


def test_cd_08_a_schedule_from_run_time_outlives_the_declarations_of_its_app(world):
    app, runs = esker.App(world.url, name="shop"), []
    app.task(name="declared", schedule="@daily")(lambda: None)

    @app.task
    def digest(user):
        runs.append((user, esker.job().max_attempts))

    with Jobs(app) as jobs:
        assert digest.schedule("for ada", "@every 1m", {"user": "ada"}) == app._now + 60
        digest.schedule("for bob", "@every 1m", {"user": "replaced"})
        digest.using(max_attempts=7).schedule("for bob", "@every 1m", {"user": "bob"}, latest_only=True)
        jobs.run_ready()
        assert app.remove_undeclared() == []
        jobs.advance(120)
        jobs.run_ready()
        assert sorted(runs) == [("ada", 3), ("ada", 3), ("bob", 7)]

        assert [app.unschedule("for ada"), app.unschedule("for ada")] == [True, False]
        jobs.advance(60)
        jobs.run_ready()
        assert runs[3:] == [("bob", 7)]

        with pytest.raises(ValueError, match="declares a schedule"):
            digest.schedule("declared", "@daily", {"user": "ada"})
        with pytest.raises(TypeError, match="user"):
            digest.schedule("new", "@daily")
        with pytest.raises(esker.Error, match="often"):
            digest.schedule("new", "often", {"user": "ada"})


def test_work_42_hooks_and_status_have_the_payload(world, caplog):
    failures = []
    world.app.on_error(failures.append)

    @world.app.task(keep_done=60)
    def pay(card, fails):
        if fails:
            raise esker.Fail("no")

    with Jobs(world.app, world.url) as jobs:
        payloads = [{"card": "SECRET", "fails": fails} for fails in (True, False)]
        handles = [pay.enqueue(**payload) for payload in payloads]
        assert [job.status().payload for job in handles] == payloads
        jobs.run_ready()
        assert [job.status().payload for job in handles] == payloads
        assert "payload" not in asdict(handles[0].status())
        assert "SECRET" not in repr([handles[0].status(), pay.jobs("dead")])
    assert [failure.payload for failure in failures] == payloads[:1]
    assert "SECRET" not in repr([asdict(failures[0]), *map(vars, caplog.records)])
    assert "is dead" in caplog.text and "SECRET" not in caplog.text + repr(failures)


def test_work_42_a_hook_gets_the_payload_of_a_job_that_has_died_without_a_run(on_sqlite):
    failures = []
    on_sqlite.app.on_error(failures.append)
    task = on_sqlite.app.task(name="q", expires_after=60)(lambda user: None)
    with Jobs(on_sqlite.app, on_sqlite.url) as jobs:
        task.enqueue("ada")
        jobs.advance(61)
        assert jobs.run_ready() == 0
    assert [failure.payload for failure in failures] == [{"user": "ada"}]


@pytest.mark.parametrize(
    "payload", ["{", "1" * 5000, "[" * 50_000 + "]" * 50_000], ids=["malformed", "huge number", "too deep"]
)
def test_work_42_a_payload_that_python_cannot_read_hides_no_failure(on_sqlite, payload):
    failures = []
    on_sqlite.app.on_error(failures.append)
    task = on_sqlite.app.task(name="q")(lambda: None)
    with Jobs(on_sqlite.app, on_sqlite.url) as jobs:
        job = task.job(int(on_sqlite.esker("queue", "enqueue", "q", payload)))
        jobs.advance(3600)
        jobs.run_ready()
        assert (job.status().state, job.status().payload, task.jobs("dead")[0].payload) == ("dead", None, None)
    assert [(failure.dead, failure.payload) for failure in failures] == [(True, None)]


def test_cj_62_a_start_overrides_the_other_start_of_its_task(world):
    world.app.migrate()
    delayed, timed = world.app.queue("delayed", delay=60), world.app.queue("timed", run_at=4_000_000_000)

    delayed.using(run_at=5_000_000_000).enqueue()
    delayed.using(priority=1).enqueue()
    timed.using(delay=30).enqueue()

    overridden, kept = delayed.jobs("scheduled")
    assert (overridden.run_at, kept.run_at - kept.created_at) == (5_000_000_000, 60)
    assert [job.run_at - job.created_at for job in timed.jobs("scheduled")] == [30]
