"""The life cycle of a run in Python: middleware, failures, tracing, timeouts, threads and processes."""

import asyncio
import contextvars
import json
import logging
import socket
import sys
import textwrap
from contextlib import closing, suppress

import esker
import pytest
from conftest import APPS, MAX_WAIT, until


@pytest.fixture
def app(on_sqlite):
    return on_sqlite.app


@pytest.fixture
def jobs(app, on_sqlite, esker_jobs):
    return esker_jobs(app, on_sqlite.url)


def work(world, *queues, **options):
    flags = [f"--queue={queue}" for queue in queues]
    return world.start(sys.executable, APPS / "life_cycle.py", *flags, OPTIONS=json.dumps(options))


def enqueue(world, task, **payload):
    return world.enqueue(task, {"max_attempts": 1}, **payload)


def failures(world, count):
    until(lambda: len(world.read("failures")) >= count)
    return sorted(map(json.loads, world.read("failures")))


def script(world, text):
    (world.folder / "script.py").write_text(textwrap.dedent(text))
    return world.run(sys.executable, "script.py")


@pytest.mark.parametrize("is_async", [False, True])
def test_work_16_middleware_surrounds_a_clean_context_and_hides_no_error(app, jobs, caplog, is_async):
    trail = contextvars.ContextVar("trail", default="")

    @app.middleware
    def outer(job):
        trail.set(trail.get() + "outer ")
        assert job.payload["case"] != "refused"
        try:
            yield
        except KeyError as error:
            raise esker.Fail("translated") from error
        except IndexError as error:
            raise RuntimeError("the rollback has failed") from error
        if job.payload["case"] == "uncommitted":
            raise RuntimeError("the commit has failed")

    app.middleware(lambda job: suppress(ValueError))

    @app.middleware
    async def only_async(job):
        trail.set(trail.get() + "async ")
        yield

    def handler(case):
        if error := {"suppressed": ValueError, "translated": KeyError, "masked": IndexError}.get(case):
            raise error
        trail.set(trail.get() + "task")
        return trail.get()

    async def async_handler(case):
        return handler(case)

    task = app.task(keep_done=60)(async_handler if is_async else handler)
    cases = ("fine", "fine", "refused", "suppressed", "translated", "masked", "uncommitted")
    handles = [task.enqueue(case) for case in cases]
    assert jobs.run_ready() == 7
    states = ["done", "done", "pending", "pending", "dead", "pending", "pending"]
    assert [job.status().state for job in handles] == states
    assert handles[5].status().last_error.startswith("builtins.IndexError")
    assert "the commit has failed" in handles[6].status().last_error
    assert {job.result() for job in handles[:2]} == {"outer async task" if is_async else "outer task"}
    assert caplog.text.count("a middleware has failed") == 1


def test_work_16_and_18_failures_reach_the_logger_and_all_hooks_without_their_fields(app, jobs, caplog):
    error = ValueError("long " * 5000)
    cause = OSError("reset")
    error.headers = cause.headers = {"authorization": "S3CRET"}
    seen = []
    app.on_error(lambda failure: 1 / 0)

    @app.on_error
    async def note(failure):
        seen.append((failure.job_id, failure.attempt, failure.dead, failure.cause, failure.error))

    @app.task(max_attempts=2)
    def call_api():
        raise error from cause

    job = call_api.enqueue()
    jobs.run_ready()
    jobs.advance(3600)
    jobs.run_ready()
    assert seen == [(job.id, 1, False, "handler", error), (job.id, 2, True, "handler", error)]
    assert [each.levelname for each in caplog.records if error in (each.exc_info or ())] == ["WARNING", "ERROR"]
    stored = job.status().last_error
    assert stored.startswith("builtins.ValueError: long") and "in call_api" in stored and "OSError: reset" in stored
    assert "S3CRET" not in stored + caplog.text


def test_work_18_an_error_with_a_lone_surrogate_is_stored(app, jobs, monkeypatch):
    # pytest-xdist crashes on a captured log that is not UTF-8.
    monkeypatch.setattr(logging.getLogger("esker"), "disabled", True)

    @app.task
    def read_file():
        raise ValueError from OSError("name \udc80")

    job = read_file.enqueue()
    jobs.run_ready()
    assert "OSError: name \\udc80" in job.status().last_error


def test_cj_63_a_result_that_cannot_be_sent_fails_no_job(app, jobs):
    results = [object(), float("nan"), "é" * (8 << 20)]
    task = app.task(name="unsendable")(lambda index: results[index])
    handles = [task.enqueue(index) for index in range(3)]
    assert jobs.run_ready() == 3
    assert [(job.status().state, job.status().result) for job in handles] == [("done", None)] * 3


def test_work_16_the_trace_travels_with_each_way_to_enqueue(world):
    done = script(
        world,
        """
        import asyncio, os, sqlite3, sys, esker
        sys.modules["pytest"] = None  # Its import is slow.
        from esker.testing import Jobs
        from opentelemetry import trace
        from opentelemetry.sdk.trace import TracerProvider

        trace.set_tracer_provider(TracerProvider())
        url = os.environ["DATABASE_URL"]
        app, spans = esker.App(url), {}

        @app.task
        async def note(way):
            spans[way] = trace.get_current_span()
            assert way != "plain"

        @app.workflow
        def parent():
            spans["parent"] = trace.get_current_span()
            esker.job().spawn("child", note, [{"way": "spawn"}])
            esker.job().sleep("rest", 60)

        app.on_error(lambda failure: spans.update(hook=trace.get_current_span()))
        with Jobs(app, os.environ["DATABASE_URL"]) as jobs:
            note.enqueue("untraced")
            driver = __import__("psycopg") if url.startswith("postgres") else sqlite3
            with trace.get_tracer("web").start_as_current_span("request") as request, driver.connect(url) as connection:
                parent.enqueue()
                note.enqueue("plain")
                asyncio.run(note.aenqueue("async"))
                note.enqueue_many([{"way": "many"}], options=[{"priority": 1}])
                note.using(connection).enqueue("sql")
                note.using(connection).enqueue_many([{"way": "many-sql"}])
            jobs.run_ready()
        print(*sorted(way for way in spans if spans[way].get_span_context().trace_id == request.context.trace_id))
        assert spans["spawn"].parent.span_id == spans["parent"].context.span_id and not spans["untraced"].parent
        assert spans["parent"].status.is_ok and not spans["plain"].status.is_ok
        """,
    )
    assert (done.returncode, done.stdout) == (0, "async hook many many-sql parent plain spawn sql\n"), done.stderr


def test_work_17_a_timeout_ends_all_that_a_task_has_started_and_exit_handlers_run(on_sqlite):
    worker = work(on_sqlite, "hangs", "hangs_on_loop", "crashes", "reads_stdin", "process")
    for task in ("hangs", "hangs_on_loop", "crashes"):
        enqueue(on_sqlite, task)
    crash, *timeouts = failures(on_sqlite, 3)
    assert crash == ["crashes", "crash", "JobFailed", None]
    for queue, cause, error, stack in timeouts:
        assert (cause, error) == ("timeout", "JobTimeout") and f"in {queue}\n" in stack
    started = on_sqlite.read("started")
    until(lambda: on_sqlite.processes().keys().isdisjoint(map(int, started)))
    assert on_sqlite.read("exits") == started[:1]
    assert enqueue(on_sqlite, "reads_stdin").result(MAX_WAIT) == ""
    last = enqueue(on_sqlite, "process").result(MAX_WAIT)
    worker.terminate()
    assert worker.wait() == 0
    assert on_sqlite.read("exits").count(str(last)) == 1


def test_work_17_a_thread_that_has_timed_out_is_refused_and_keeps_its_slot(on_sqlite):
    work(on_sqlite, "hangs_in_thread", "in_thread", threads=1)
    enqueue(on_sqlite, "hangs_in_thread")
    until(on_sqlite.read)
    following = enqueue(on_sqlite, "in_thread")
    assert following.status().state == "pending"
    on_sqlite.touch("go")
    following.result(MAX_WAIT)
    assert on_sqlite.read() == ["refused", "refused", "ended", "ran"]
    [[_, cause, _, stack]] = failures(on_sqlite, 1)
    assert cause == "timeout" and "in hangs_in_thread" in stack


def test_work_20_a_hundred_tasks_share_the_threads_of_one_process(on_sqlite):
    work(on_sqlite, "in_thread", "fails_in_transaction")
    queue = on_sqlite.app.queue("in_thread")
    ids = queue.enqueue_many([{"meets": True}] * 100)
    processes, seen = zip(*(queue.job(each).result(MAX_WAIT) for each in ids), strict=True)
    assert (len(set(processes)), list(seen)) == (1, ids)
    assert enqueue(on_sqlite, "fails_in_transaction").result(MAX_WAIT) == "no"


def test_work_20_a_process_is_replaced_by_job_count_and_by_memory(on_sqlite):
    handles = [enqueue(on_sqlite, "process", mib=mib) for mib in (0, 0, 0, 0, 80, 0)]
    work(on_sqlite, "process", max_jobs_per_process=3, max_memory_mib=80)
    processes = [job.result(MAX_WAIT) for job in handles]
    assert [processes.index(each) for each in processes] == [0, 0, 0, 3, 3, 5]
    until(lambda: set(map(int, on_sqlite.read("exits"))) == set(processes[:5]))


def test_work_20_invalid_options_are_refused(app):
    for mistake, text in [
        (lambda: esker.App("unused.db", threads=0), "positive integer"),
        (lambda: esker.App("unused.db", max_memory_mib="1G"), "positive integer"),
        (lambda: app.task(pool="thread")(print), "'threads'"),
        (lambda: app.task(pool="threads")(asyncio.sleep), "is asynchronous"),
        (lambda: app.task(retry_on=(OSError(),))(print), "exception class"),
        (lambda: app.middleware(asyncio.sleep), "yield"),
    ]:
        with pytest.raises((TypeError, ValueError), match=text):
            mistake()


def test_work_21_only_the_listed_exceptions_are_retried(app, jobs):
    errors = [ConnectionError(), esker.Retry("again"), ExceptionGroup("", [OSError()]), KeyError(), esker.Fail("no")]

    @app.task(retry_on=(OSError, esker.Fail))
    def fetch(index):
        raise errors[index]

    handles = [fetch.enqueue(index) for index in range(5)]
    jobs.run_ready()
    assert [job.status().state for job in handles] == ["pending"] * 3 + ["dead"] * 2


def test_work_19_a_failed_connection_gives_its_reason():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"postgres://app:S3CRET@127.0.0.1:{unused.getsockname()[1]}/app"
        with closing(esker.App(url)) as app, pytest.raises(esker.Error, match="refused") as raised:
            app.queue("q").enqueue()
    assert "S3CRET" not in str(raised.value)


def test_work_24_an_asynchronous_test_runs_tasks_on_its_own_loop(app, jobs):
    loops = []

    @app.task
    async def note():
        await esker.async_job().step("note", lambda: loops.append(asyncio.get_running_loop()))

    blocking = app.task(name="blocking")(lambda: esker.job().step("enqueue", lambda: note.enqueue().id))

    async def test():
        await blocking.aenqueue()
        assert (await jobs.arun_ready(), loops.pop()) == (2, asyncio.get_running_loop())

    asyncio.run(test())
    asyncio.run(test())


@pytest.mark.parametrize("is_preloaded", [False, True])
def test_work_24_greenlets_enqueue_and_wait_under_gevent(on_sqlite, is_preloaded):
    done = script(
        on_sqlite,
        f"""
        import gevent.monkey, os
        if not {is_preloaded}:
            gevent.monkey.patch_all()
        import esker
        app = esker.App("app.db")
        if {is_preloaded}:
            gevent.monkey.patch_all(ssl=False)
        reader = gevent.spawn(app.read, "events", wait=1000)
        calls = [gevent.spawn(app.queue("q").enqueue, text="x" * 100_000) for _ in range(5)]
        ids = sorted(call.get().id for call in calls)
        app.publish("events", "woken")
        print(ids, reader.get()[0].payload, flush=True)
        if child := os.fork():
            os.waitpid(child, 0)
        print(app.queue("q").enqueue().id)
        app.close()
        """,
    )
    assert (done.returncode, done.stdout) == (0, "[1, 2, 3, 4, 5] woken\n6\n7\n"), done.stderr
    assert "Traceback" not in done.stderr


def test_work_24_an_enqueue_inside_the_apps_sqlite_transaction_fails_and_stores_nothing(on_sqlite):
    done = script(
        on_sqlite,
        """
        import esker, sqlite3, threading
        queue = esker.App("app.db").queue("q")
        connection = sqlite3.connect("app.db", check_same_thread=False, timeout=60)
        connection.execute("CREATE TABLE orders (id)")
        for journal in ("rollback", "wal"):
            with connection:
                connection.execute("INSERT INTO orders VALUES (1)")
                try:
                    queue.enqueue()
                except esker.Error as error:
                    print("this process has a write transaction open" in str(error))
            print(queue.enqueue().id)
        connection.execute("INSERT INTO orders VALUES (1)")
        threading.Timer(0.1, connection.commit).start()
        print(queue.enqueue().id)
        """,
    )
    assert done.stdout.split() == ["True", "1", "True", "2", "3"], done.stderr


def test_work_08_a_missing_main_guard_is_named_before_the_script_runs_again(on_sqlite):
    started = script(on_sqlite, "import esker\napp = esker.App('app.db')\napp.task(id)\nprint('ran')\napp.work()")
    imported = on_sqlite.run(sys.executable, "-c", "import script")
    for done in (started, imported):
        assert done.stdout == "ran\n"
        assert "script.py, line 5: `app.work()` belongs under" in done.stderr.splitlines()[-1]
