"""Requests that are open while a Python process forks."""

import http.client
import re
import sys
import textwrap

import pytest
from conftest import MAX_WAIT, until

FORKED = "this began before the process was forked"

# `in_child` prints what each call returns or raises in the child of a fork.
PRELUDE = f"""
import esker, os, sys, threading
app = esker.App("app.db")

def in_child(*calls):
    if child := os.fork():
        assert os.waitpid(child, 0)[1] == 0
        return
    for call in calls:
        try:
            print(call(), flush=True)
        except esker.Error as error:
            print(str(error).partition(",")[0], flush=True)
    os._exit(0)

def hears_itself():
    with app.listen("own") as listener:
        app.notify("own")
        return listener.wait({MAX_WAIT})
"""

LISTENS_AND_LOCKS = f"""
def listen_and_lock():
    listening, locking = app.listen("news"), app.lock("l")
    listener, lock = listening.__enter__(), locking.__enter__()
    leave = lambda block: lambda: block.__exit__(None, None, None)
    in_child(lambda: listener.wait({MAX_WAIT}), lambda: lock.is_held, leave(listening), leave(locking), hears_itself)

    app.notify("news")
    print(listener.wait({MAX_WAIT}), lock.is_held, flush=True)
    leave(locking)()
    leave(listening)()
"""

CHILD_FAILS_AND_PARENT_GOES_ON = [FORKED, "False", "False", FORKED, "True", "True True"]


def lines_of(world, *parts):
    (world.folder / "script.py").write_text("\n".join(map(textwrap.dedent, parts)))
    done = world.run(sys.executable, "-W", "ignore::DeprecationWarning", "script.py")
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout.splitlines()


@pytest.mark.parametrize("start", ["", "import gevent.monkey; gevent.monkey.patch_all()"], ids=["threads", "gevent"])
def test_work_58_a_listener_and_a_lock_fail_in_the_child_and_go_on_in_the_parent(on_sqlite, start):
    lines = lines_of(on_sqlite, start, PRELUDE, LISTENS_AND_LOCKS, "listen_and_lock()")
    assert lines == CHILD_FAILS_AND_PARENT_GOES_ON


def test_work_58_a_subscription_fails_in_the_child_and_then_continues_in_both(on_sqlite):
    script = """
        app.publish("s", "before")
        with app.subscribe("s") as events:
            payload = lambda: next(events).payload
            print(payload(), flush=True)
            in_child(payload, lambda: app.publish("s", "after"), payload, events.close)
            print(payload())
    """
    assert lines_of(on_sqlite, PRELUDE, script) == ["before", FORKED, "2", "after", "None", "after"]


def test_work_58_a_task_that_forks_keeps_its_job_its_listener_and_its_lock(on_sqlite):
    task = """
        @app.task(name="forks", max_attempts=1, keep_done=60)
        def forks():
            sys.stdout = open("log", "a")
            listen_and_lock()
            in_child(lambda: esker.job().report(1), lambda: at_import.wait(0))
            return at_import.wait(0)

        if __name__ == "__main__":
            app.work("--processes=1")
        listening = app.listen("since the import")
        at_import = listening.__enter__()
    """
    (on_sqlite.folder / "tasks.py").write_text(PRELUDE + LISTENS_AND_LOCKS + textwrap.dedent(task))
    job = on_sqlite.enqueue("forks")
    on_sqlite.start(sys.executable, "tasks.py")

    assert job.result(MAX_WAIT) is False
    assert on_sqlite.read() == [*CHILD_FAILS_AND_PARENT_GOES_ON, "a forked process calls `report`", FORKED]


def test_work_58_the_child_of_a_task_can_save_a_step_and_end_its_job_in_sql_but_not_set_its_timeout(on_sqlite):
    script = """
        import esker.testing, sqlite3

        def commit(write):
            with sqlite3.connect("app.db", timeout=60) as connection:
                esker.prepare_sqlite(connection)
                write(connection)

        def count(table):
            return sqlite3.connect("app.db").execute(f"SELECT count(*) FROM {table}").fetchone()[0]

        @app.task
        def forks():
            job = esker.job()
            in_child(
                lambda: commit(lambda connection: job.save_in(connection, "step")) or count("esker_job_steps"),
                lambda: commit(job.ack_in) or count("esker_jobs"),
                lambda: job.set_timeout(1),
            )

        with esker.testing.Jobs(app, "app.db") as jobs:
            forks.enqueue()
            jobs.run_ready()
    """
    assert lines_of(on_sqlite, PRELUDE, script) == ["1", "0", "a forked process calls `set_timeout`"]


def test_work_58_the_child_closes_no_connection_of_any_app_and_keeps_none_open(on_sqlite):
    script = """
        apps = [app, esker.App("app.db")]
        blocks = [each.lock(f"lock {number}") for number, each in enumerate(apps)]
        locks = [block.__enter__() for block in blocks]
        held = lambda: [lock.is_held for lock in locks]
        in_child(held, lambda: [each.publish("s", 1) for each in apps], lambda: [each.close() for each in apps])
        print(held(), flush=True)
        for block in blocks:
            block.__exit__(None, None, None)

        # `close` waits for the end of the program, which waits until all copies of its input are closed.
        reader, writer = os.pipe()
        if os.fork() == 0:
            os.close(writer)
            os.read(reader, 1)
            os._exit(0)
        for each in apps:
            each.close()
    """
    assert lines_of(on_sqlite, PRELUDE, script) == ["[False, False]", "[1, 2]", "[None, None]", "[True, True]"]


def test_work_58_locks_that_other_threads_held_at_the_fork_do_not_stop_the_child(on_sqlite):
    script = """
        esker._channel.RECEIVER_TIMEOUT = 0.05
        channel, taken = app._channel(), threading.Lock()
        parent = os.getpid()
        channel.open("listen", {"channel": "a"}, lambda _: os.getpid() == parent or taken.acquire())
        later = channel.open("listen", {"channel": "b"})
        later.next()
        with taken, channel._writing:
            in_child(later.next, later.close, hears_itself)
    """
    assert lines_of(on_sqlite, PRELUDE, script) == [FORKED, "None", "True"]


@pytest.mark.parametrize("worker_class", ["sync", "gevent"])
def test_work_58_a_listener_from_the_preload_of_gunicorn_raises_and_a_new_one_wakes(on_sqlite, worker_class):
    web = """
        listening = app.listen("news")
        preloaded = listening.__enter__()

        def web(_, start):
            start("200 OK", [])
            try:
                return [f"{preloaded.wait(0)}".encode()]
            except esker.Error as error:
                return [f"{hears_itself()} {error}".encode()]
    """
    (on_sqlite.folder / "web.py").write_text(PRELUDE + textwrap.dedent(web))
    flags = ["--preload", f"--worker-class={worker_class}", "--bind=127.0.0.1:0"]
    on_sqlite.start(sys.executable, "-m", "gunicorn", *flags, "web:web")
    port = until(lambda: re.search(r"Listening at: \S+:(\d+)", "\n".join(on_sqlite.read("stderr"))))[1]

    connection = http.client.HTTPConnection("127.0.0.1", port)
    connection.request("GET", "/")
    assert connection.getresponse().read().decode().startswith(f"True {FORKED}")
