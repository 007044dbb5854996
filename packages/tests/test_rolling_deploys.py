"""Old and new code on one store, and the settings that a deploy restores."""

import functools
import http.client
import json
import re
import subprocess
from contextlib import closing
from datetime import UTC, datetime

import esker
import pytest
from conftest import MAX_WAIT, PROGRAM, until
from test_django import MANAGE
from test_django_tasks import SETTINGS, shell
from test_python_arguments import injects_by_name, transparent

WAITING = "may wait for another worker until "

OLD_TASKS = """
from django.db import transaction
from django_tasks import task

@task(takes_context=True)
def changed(context, name): pass

@task
@transaction.atomic
def decorated(name): pass

def promoted(name): pass

@task
def broken(name): raise TypeError(name)
"""
NEW_TASKS = OLD_TASKS.replace("name):", "name, title):").replace("def promoted", "@task\ndef promoted")
NEW_TASKS += "\n@task\ndef added(name, title): pass\n"


def test_work_27_an_old_django_worker_leaves_new_jobs_to_a_new_one(on_sqlite):
    world = on_sqlite
    world.environment["PYTHONPATH"] += f":{world.folder}"
    (world.folder / "release.py").write_text(OLD_TASKS)
    jobs = [
        world.enqueue("default", {"max_attempts": 1}, task=f"release.{name}", args=["Ada"], kwargs={"title": "Dr"})
        for name in ("changed", "decorated", "promoted", "added")
    ]
    broken = world.enqueue("default", {"max_attempts": 1}, task="release.broken", args=["\x1b[2J"], kwargs={})

    old = world.start(*MANAGE, "esker_worker", "--processes=1", SETTINGS)
    until(lambda: all(job.status().last_error for job in [*jobs, broken]))
    old.terminate()
    assert old.wait() == 0
    assert [(job.status().state, job.status().attempts) for job in jobs] == [("pending", 0)] * 4
    reason = "unexpected keyword argument 'title'"
    assert re.fullmatch(f"{WAITING}.*Z: .*{reason}\nrefused from .*Z to .*Z", jobs[0].status().last_error)
    end, first_refusal, _ = map(datetime.fromisoformat, re.findall(r"\S+Z\b", jobs[0].status().last_error))
    assert (end - first_refusal).total_seconds() == 3600
    assert world.sql(f"SELECT name FROM esker_job_steps WHERE job_id = {jobs[0].id}") == []
    assert broken.status().state == "dead"

    log = "\n".join(world.read("stderr"))
    assert (log.count("waits for another worker"), log.count("is dead"), log.count("\x1b")) == (4, 1, 0)

    (world.folder / "release.py").write_text(NEW_TASKS)
    world.start(*MANAGE, "esker_worker", "--processes=1", SETTINGS)
    until(lambda: all(job.status().state == "done" for job in jobs))
    shell(world, f"assert echo.get_backend().get_result(echo.get_backend().result_id({jobs[0].id})).errors == []")


@pytest.fixture
def as_in_a_worker(monkeypatch):
    monkeypatch.setattr("esker._runner.Runner.wait_for_worker", 600, raising=False)


def test_work_27_the_wait_begins_at_the_first_refusal_and_ends_in_time(world, esker_jobs, as_in_a_worker):
    world.app.task(name="greet")(lambda: None)
    failures = []
    world.app.on_error(failures.append)
    jobs = esker_jobs(world.app, world.url)
    job = world.enqueue("greet", {"delay": 86_400, "max_attempts": 2}, title="Dr")

    def after(seconds):
        jobs.advance(seconds)
        assert jobs.run_ready() == 1
        return job.status().state, job.status().attempts, len(failures)

    assert after(86_400) == ("pending", 0, 0)
    end = datetime.fromtimestamp(world.app._now + 600, UTC)
    assert after(599) == ("pending", 0, 0)
    assert job.status().last_error.startswith(f"{WAITING}{end:%FT%TZ}: builtins.TypeError")
    assert after(1) == ("pending", 1, 1)
    assert after(60) == ("dead", 2, 2)
    assert isinstance(failures[1].error, TypeError)

    world.esker("queue", "redrive", "greet", job.id)
    assert after(0) == ("pending", 0, 2)


def test_work_27_a_job_that_has_slept_waits_again_at_the_next_deploy(on_sqlite, esker_jobs, as_in_a_worker):
    app = on_sqlite.app
    jobs = esker_jobs(app)
    job = on_sqlite.enqueue("greet", title="Dr")

    def snooze(title):
        raise esker.Snooze(86_400)

    for function, seconds in [(lambda: None, 0), (snooze, 60), (lambda: None, 86_400)]:
        app._tasks.clear()
        app.task(name="greet", retry_on=OSError)(function)
        jobs.advance(seconds)
        assert (jobs.run_ready(), job.status().attempts) == (1, 0)

    jobs.advance(600)
    assert (jobs.run_ready(), job.status().state) == (1, "dead")


def test_work_27_a_job_that_has_failed_for_another_reason_still_waits(on_sqlite, esker_jobs, as_in_a_worker):
    app = on_sqlite.app
    jobs = esker_jobs(app)
    job = on_sqlite.enqueue("greet", title="Dr")

    for function in (lambda title: 1 / 0, lambda: None):
        app._tasks.clear()
        app.task(name="greet")(function)
        jobs.advance(3600)
        assert (jobs.run_ready(), job.status().attempts) == (1, 1)
    assert job.status().last_error.startswith(WAITING)


def test_work_27_a_process_without_the_task_leaves_its_job_to_another(on_sqlite, esker_jobs, as_in_a_worker):
    app, failures = on_sqlite.app, []
    app.on_error(failures.append)
    jobs = esker_jobs(app)

    # The worker keeps its queues if a later process loads other code.
    app.task(name="deploy")(lambda: app._tasks.pop("greet").name).enqueue()
    job = app.task(name="greet")(lambda: None).enqueue()
    jobs.run_ready()
    assert (job.status().attempts, failures) == (0, [])
    assert re.match(f"{WAITING}.*Z: this process has no task 'greet'", job.status().last_error)


def test_work_27_only_arguments_that_do_not_fit_cause_a_wait(on_sqlite, esker_jobs, as_in_a_worker):
    def recursive(name, session=None):
        recursive()

    async def asynchronous(name):
        await asynchronous()

    functions = [recursive, asynchronous, injects_by_name(recursive), transparent(asynchronous)]
    jobs = esker_jobs(on_sqlite.app)
    for number, function in enumerate([*functions, functools.partial(recursive)]):
        task = on_sqlite.app.task(name=f"task{number}")(function)
        payloads = [{}, {"name": "Ada", "title": "Dr"}, {"name": "Ada"}]
        enqueued = [on_sqlite.enqueue(task.name, **payload) for payload in payloads]
        jobs.run_ready()
        assert [job.status().attempts for job in enqueued] == [0, 0, 1], number


def test_work_27_an_error_of_a_decorator_causes_no_wait(on_sqlite, esker_jobs, as_in_a_worker):
    def greet():
        pass

    @on_sqlite.app.task
    @functools.wraps(greet)
    def decorated(*args, **kwargs):
        raise TypeError("a mistake in the decorator")

    jobs = esker_jobs(on_sqlite.app)
    job = decorated.enqueue()
    assert (jobs.run_ready(), job.status().attempts) == (1, 1)


def test_work_27_a_test_does_not_wait(on_sqlite, esker_jobs):
    on_sqlite.app.task(name="greet")(lambda: None)
    jobs = esker_jobs(on_sqlite.app)
    job = on_sqlite.enqueue("greet", {"max_attempts": 1}, title="Dr")
    assert (jobs.run_ready(), job.status().state) == (1, "dead")


def test_work_09_flush_removes_the_schedules_of_the_backend_s_queues(on_sqlite):
    on_sqlite.run(*MANAGE, "migrate", check=True)
    for queue in ("default", "foreign"):
        on_sqlite.esker("schedule", "add", f"to-{queue}", "@daily", queue, "{}")
    on_sqlite.run(*MANAGE, "flush", "--no-input", check=True)
    assert [each["name"] for each in json.loads(on_sqlite.esker("schedule", "list", "--json"))] == ["to-foreign"]


def start_app(world, app="shop", **settings):
    """Declares a queue as a worker's start does, and returns the log."""
    request = {"run_ready": {"app": app, "queues": [{"name": "mails", **settings}]}}
    command = [PROGRAM, "connect", "--store", world.url]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as program:
        print("r1", json.dumps(request), file=program.stdin, flush=True)
        assert '"ok"' in program.stdout.readline()
        return program.communicate()[1]


def configure(world, *flags):
    return world.run(PROGRAM, "--store", world.url, "queue", "configure", "mails", *flags, check=True).stderr


def test_work_32_an_operator_s_limit_lasts_until_the_code_declares_another(world):
    start_app(world, concurrency=4)
    assert "resets" not in start_app(world, concurrency=5, rate=[9, 60])
    assert configure(world, "--concurrency=5", "--fair") == ""
    assert "code sets concurrency to 5" in configure(world, "--concurrency=1")
    assert "code sets rate to 9/60s" in configure(world, "--rate=none")

    assert "resets" not in start_app(world, concurrency=5, rate=[9, 60])
    assert configure(world).count("your value applies") == 2

    log = start_app(world, concurrency=6, rate=[8, 60])
    assert "resets concurrency to 6, which an operator had set to 1" in log
    assert "resets rate to 8/60s, which an operator had set to none" in log
    assert configure(world) == ""

    # The code stops declaring the limit.
    configure(world, "--concurrency=1")
    assert "resets" not in start_app(world, rate=[8, 60])
    assert configure(world) == ""


def test_work_32_a_start_warns_only_of_the_values_that_it_replaces_and_no_app_has_declared(on_sqlite):
    def reset(log):
        return re.findall(r"resets (\S+) to", log)

    declared = {"concurrency": 5, "rate": [9, 60], "fair": False, "keep_done": 60, "keep_dead": 60}
    operators = ["--rate=1/60s", "--fair", "--keep-done=1s", "--keep-dead=1s"]
    on_sqlite.enqueue("mails", {"delay": 3600})
    assert configure(on_sqlite, "--concurrency=5", *operators) == ""
    replaced = reset(start_app(on_sqlite, **declared))
    assert len(replaced) == len(operators) and "concurrency" not in replaced

    assert reset(start_app(on_sqlite, app="another", concurrency=6)) == []


def test_work_32_the_dashboard_says_that_the_code_has_another_limit(on_sqlite):
    start_app(on_sqlite, concurrency=5, rate=[9, 60])
    command = [PROGRAM, "dashboard", "--store", on_sqlite.url, "--listen=127.0.0.1:0"]
    on_sqlite.start("sh", "-c", 'exec "$@" >&2', "sh", *command)
    link = until(lambda: re.search(r"http://([^/]+)(\S+)", "\n".join(on_sqlite.read("stderr"))))
    headers = {}

    def page(path="/?queue=mails", form=None):
        with closing(http.client.HTTPConnection(link[1], timeout=MAX_WAIT)) as connection:
            connection.request("POST" if form else "GET", path, form, headers)
            response = connection.getresponse()
            if cookie := response.getheader("Set-Cookie"):
                headers.setdefault("Cookie", cookie.partition(";")[0])
            return response.read().decode()

    page(link[2])
    assert "code sets" not in page()
    form = b"action=configure&name=mails&concurrency=1&rate=&period=&keep_done=&keep_dead=&keep_journal="
    page(form=form)
    assert "code sets concurrency to 5" in page() and "code sets rate to 9/60s" in page()
