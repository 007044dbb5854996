"""A Python worker keeps the app's listeners, and cleans up after a task."""

import sys

import pytest
from conftest import MAX_WAIT, until

SLEEPING = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'"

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
import os, concurrent.futures, esker, itertools, psycopg
url = os.environ["DATABASE_URL"]
app = esker.App(url)

ENDLESS = "DO $$ BEGIN RAISE NOTICE 'running'; PERFORM pg_sleep(3600); END $$"
running = itertools.count(1)

def query(job, queries=1):
    with psycopg.connect(url) as connection:
        connection.add_notice_handler(lambda _: next(running) == queries and job.set_timeout(0.3))
        connection.execute(ENDLESS)

@app.task
def in_process():
    query(esker.job())

@app.task
def in_own_threads():
    list(concurrent.futures.ThreadPoolExecutor().map(query, [esker.job()] * 2, [2, 2]))

def wait_in_query():
    with psycopg.connect(url) as connection:
        connection.execute(ENDLESS)

app.task(name="waits_in_process")(wait_in_query)
app.task(name="waits_in_pool", pool="threads")(wait_in_query)

@app.task(pool="threads")
def in_pool():
    query(esker.job())

@app.task
async def on_loop():
    job = esker.async_job()
    async with await psycopg.AsyncConnection.connect(url) as connection:
        connection.add_notice_handler(lambda _: job.set_timeout(0.3))
        await connection.execute(ENDLESS)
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


def test_work_30_each_control_character_is_escaped_except_tab_and_line_feed(on_sqlite, esker_jobs, caplog):
    @on_sqlite.app.task
    def parse(text):
        raise ValueError(text)

    codes = [*range(1, 0x20), *range(0x7F, 0xA0), *range(0x202A, 0x202F), *range(0x2066, 0x206A)]
    controls = set(map(chr, codes))
    jobs = esker_jobs(on_sqlite.app)
    parse.enqueue("".join(sorted(controls)) + " ~\xa0")
    jobs.run_ready()

    logged = caplog.records[0].exc_text
    assert controls & set(logged) == {"\t", "\n"}
    assert "\\x08\t\n\\x0b" in logged and logged.endswith(" ~\xa0")


@pytest.mark.parametrize("task", ["in_process", "in_own_threads", "in_pool", "on_loop"])
def test_work_31_a_timeout_cancels_the_query_on_the_server(on_postgres, task):
    job = on_postgres.enqueue(task, {"max_attempts": 1})
    work(on_postgres, QUERYING_APP, f"--queue={task}")
    assert until(lambda: job.status().last_error) == "timed out"
    until(lambda: not on_postgres.sql(SLEEPING))


def test_work_31_a_cancellation_cancels_the_query_on_the_server(on_postgres):
    jobs = [on_postgres.enqueue(task) for task in ("waits_in_process", "waits_in_pool")]
    work(on_postgres, QUERYING_APP, "--queue=waits_in_process", "--queue=waits_in_pool")
    until(lambda: len(on_postgres.sql(SLEEPING)) == 2)
    assert all(job.cancel() for job in jobs)
    until(lambda: not on_postgres.sql(SLEEPING))
