"""Workers in production: filters, probes, progress, and schedules that follow the code."""

import http.client
import json
import re
import sys
from contextlib import closing

import esker
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, until


def command(language, verb, *flags):
    if language == "python":
        return [sys.executable, "-m", "esker", verb, APPS / "deployed.py", *flags]
    return ["node", APPS / "deployed.mjs", verb, *flags]


def log(world):
    return "\n".join(world.read("stderr"))


def start(world, language, version, *flags):
    world.environment["VERSION"] = str(version)
    worker = world.start(*command(language, "worker", *flags))
    until(lambda: log(world).count("working on") == len(world.workers))
    return worker


def probe(world, path):
    address = until(lambda: re.search(r"metrics at http://([\d.:]+)/", log(world)))[1]
    with closing(http.client.HTTPConnection(address, timeout=MAX_WAIT)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode().strip()


@pytest.mark.parametrize("flag", ["--queue=export", "--exclude-queue=digest"])
def test_work_12_a_filter_leaves_the_other_queues_to_other_workers(on_sqlite, language, flag):
    left = on_sqlite.enqueue("digest")
    worker = start(on_sqlite, language, 1, flag, "--metrics=127.0.0.1:0")
    assert on_sqlite.enqueue("export").result(MAX_WAIT) == "exported"
    assert left.status().attempts == 0
    assert len([pid for pid, line in on_sqlite.processes().items() if line[0] != PROGRAM and pid != worker.pid]) == 1
    assert probe(on_sqlite, "/readyz") == "ok"
    assert "no known worker serves `digest`" in on_sqlite.esker("doctor")


def test_work_12_a_filter_with_an_unknown_name_or_without_queues_is_refused(on_sqlite):
    for flag, reason in [
        ("--queue=typo", "no queue `typo`; it has `raw`"),
        ("--exclude-queue=typo", "no queue `typo`"),
        ("--exclude-queue=raw", "leaves no queue"),
    ]:
        done = on_sqlite.run(
            PROGRAM, "worker", "--store", on_sqlite.url, flag, "--exec", sys.executable, APPS / "raw.py"
        )
        assert done.returncode == 1 and reason in done.stderr, done.stderr


def test_ci_13_a_worker_is_not_ready_before_its_program_is(on_sqlite):
    on_sqlite.start(PROGRAM, "worker", "--store", on_sqlite.url, "--metrics=127.0.0.1:0", "--exec", "cat")
    until(lambda: probe(on_sqlite, "/readyz") == "starting")
    assert probe(on_sqlite, "/healthz") == "ok"


def test_ci_13_a_worker_is_not_ready_until_each_kind_of_queue_has_a_process(on_sqlite):
    hello = {"hello": {"version": 1, "capacity": 1, "queues": [{"name": "a"}, {"name": "b", "blocking": True}]}}
    script = f"mkdir first || until [ -e go ]; do sleep 0.05; done; echo 'r1 {json.dumps(hello)}' >&0; cat >/dev/null"
    flags = ["--store", on_sqlite.url, "--metrics=127.0.0.1:0", "--processes=1"]
    on_sqlite.start(PROGRAM, "worker", *flags, "--exec", "sh", "-c", script)
    until(lambda: "working on" in log(on_sqlite))
    assert probe(on_sqlite, "/readyz") == "starting"
    on_sqlite.touch("go")
    until(lambda: probe(on_sqlite, "/readyz") == "ok")


def test_cd_06_a_deleted_schedule_ends_and_the_deploy_step_removes_a_deleted_setting(world, language):
    def schedules():
        return json.loads(world.esker("schedule", "list", "--json"))

    worker = start(world, language, 1, "--queue=export")
    worker.terminate()
    assert (worker.wait(), log(world).count("is still in effect")) == (0, 0)
    [schedule] = schedules()
    assert (schedule["declared_by"], schedule["latest_only"]) == (["shop"], True)

    start(world, language, 2, "--queue=export")
    until(lambda: schedules() == [])
    assert "the concurrency setting of `digest` is still in effect" in log(world)
    removed = world.run(*command(language, "remove-undeclared"), check=True).stdout
    assert removed == "removed the concurrency setting of `digest`\n"


def test_cd_06_an_app_without_tasks_or_without_a_name_removes_nothing(on_sqlite):
    with pytest.raises(esker.Error, match="no tasks"):
        on_sqlite.app.remove_undeclared()
    on_sqlite.app.task(name="q")(lambda: None)
    with pytest.raises(esker.Error, match="needs a name"):
        on_sqlite.app.remove_undeclared()


def test_cd_07_every_worker_runs_a_schedule_that_is_added_at_run_time(on_sqlite, language):
    start(on_sqlite, language, 2)
    on_sqlite.app.queue("export").schedule("tick", "@every 1s")
    job = on_sqlite.app.queue("export").job(1)
    until(job.status)
    assert job.result(MAX_WAIT) == "exported"


def progress_in_sql(world, job):
    if world.is_postgres:
        return world.sql(f"SELECT esker.job_progress({job.id})")[0][0]
    return world.sql(f"SELECT (SELECT progress FROM esker_job_progress WHERE id = {job.id})")[0][0]


def test_cj_26_a_status_has_the_last_report_and_not_the_result(world, language):
    job = world.enqueue("export")
    assert job.status().progress is None
    start(world, language, 2)
    assert job.result(MAX_WAIT) == "exported"
    assert job.status().progress == {"rows": 7}
    assert json.loads(progress_in_sql(world, job)) == {"rows": 7}
    assert json.loads(world.esker("queue", "show", "export", job.id, "--json"))["progress"] == {"rows": 7}
    # The released Python package fails on a field that it does not know.
    request = {"status": {"queue": "export", "id": job.id}}
    answer = world.run(PROGRAM, "connect", "--store", world.url, input=f"r1 {json.dumps(request)}\n").stdout
    assert set(json.loads(answer[3:])["ok"]["value"]) == {"state", "attempts", "last_error", "result"}


def test_cj_26_the_reports_of_deleted_jobs_are_hidden_and_do_not_pile_up(world, esker_jobs):
    @world.app.task
    def count(fails):
        esker.job().report(1)
        if fails:
            raise esker.Fail("it stays")

    jobs = esker_jobs(world.app, world.url)
    ids = count.enqueue_many({"fails": number == 0} for number in range(60))
    assert jobs.run_ready() == 60
    assert [progress_in_sql(world, count.job(id)) for id in (ids[0], ids[-1])] == ["1", None]
    table = "esker.job_reports" if world.is_postgres else "esker_job_reports"
    assert world.sql(f"SELECT count(*) FROM {table}")[0][0] < 30
