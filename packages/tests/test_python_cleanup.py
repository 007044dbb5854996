"""A Python worker keeps the app's listeners, and cleans up after a task."""

import sys

import pytest
from conftest import MAX_WAIT, until

LISTENING_APP = """
import os, threading, esker
app = esker.App(os.environ["DATABASE_URL"])
is_listening = threading.Event()
is_woken = threading.Event()

def listen():
    with app.listen("prices") as listener:
        is_listening.set()
        while listener.wait():
            is_woken.set()

threading.Thread(target=listen, daemon=True).start()
is_listening.wait()

@app.task(keep_done=600)
def change():
    app.notify("prices")
    return is_woken.wait()
"""

QUERYING_APP = """
import os, concurrent.futures, esker, psycopg
url = os.environ["DATABASE_URL"]
app = esker.App(url)

def query(job):
    with psycopg.connect(url) as connection:
        connection.add_notice_handler(lambda _: job.set_timeout(1))
        connection.execute("DO $$ BEGIN RAISE NOTICE 'running'; PERFORM pg_sleep(3600); END $$")

@app.task
def in_process():
    query(esker.job())

@app.task
def in_own_thread():
    concurrent.futures.ThreadPoolExecutor().submit(query, esker.job()).result()

@app.task(pool="threads")
def in_pool():
    query(esker.job())
"""


def work(world, code, *flags):
    (world.folder / "jobs.py").write_text(code)
    return world.start(sys.executable, "-m", "esker", "worker", "jobs", "--processes=1", *flags)


def test_work_30_a_listener_from_the_import_works_in_a_worker(on_sqlite):
    job = on_sqlite.enqueue("change")
    worker = work(on_sqlite, LISTENING_APP)
    assert job.result(MAX_WAIT) is True

    worker.terminate()
    assert worker.wait() == 0
    until(lambda: not on_sqlite.processes())
    assert "Traceback" not in "".join(on_sqlite.read("stderr"))


def test_work_30_a_logged_traceback_has_no_control_characters(on_sqlite, esker_jobs, caplog):
    @on_sqlite.app.task
    def parse(text):
        raise RuntimeError("invalid") from ValueError(text)

    text = "é\x1b[2J\r\x9b\u202e"
    jobs = esker_jobs(on_sqlite.app)
    parse.enqueue(text)
    jobs.run_ready()
    assert r"ValueError: é\x1b[2J\r\x9b\u202e" in caplog.text
    assert caplog.records[0].exc_info[1].__cause__.args == (text,)


@pytest.mark.parametrize(
    "task",
    ["in_process", *(pytest.param(each, marks=pytest.mark.full_matrix) for each in ("in_own_thread", "in_pool"))],
)
def test_work_31_a_timeout_cancels_the_query_on_the_server(on_postgres, task):
    job = on_postgres.enqueue(task, {"max_attempts": 1})
    work(on_postgres, QUERYING_APP, f"--queue={task}")
    assert until(lambda: job.status().last_error) == "timed out"

    sleeping = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"
    until(lambda: not on_postgres.sql(sleeping))
