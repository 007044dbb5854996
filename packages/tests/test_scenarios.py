"""What workers must do in every language. Python enqueues all jobs, so those of Node cross languages."""

import json
import os
import random
import signal

import esker
import pytest
from conftest import MAX_WAIT, PROGRAM, until

SOON = {"backoff_base_s": 1}


def dead(job):
    with pytest.raises(esker.JobFailed) as failure:
        job.result(MAX_WAIT)
    return str(failure.value)


def children(world):
    parents = [worker.pid for worker in world.workers]
    return [pid for pid, line in world.processes().items() if line[0] not in (PROGRAM, "sleep") and pid not in parents]


def kill_esker(world):
    os.kill(next(pid for pid, line in world.processes().items() if line[0] == PROGRAM), signal.SIGKILL)
    until(lambda: not world.processes())


def test_work_01_a_job_returns_its_result_and_a_stop_leaves_nothing(world, language):
    worker = world.work(language, TICK="1")
    assert world.enqueue("add", a=1, b=2).result(MAX_WAIT) == 3
    until(lambda: "tick true" in world.read())
    assert "5" in world.esker("queue", "configure", "tick")
    worker.terminate()
    assert worker.wait() == 0
    assert world.processes() == {}


def test_work_01_a_program_that_fails_at_its_start_uses_no_attempt(on_sqlite, language):
    job = on_sqlite.enqueue("add", a=1, b=2)
    on_sqlite.touch("bad-deploy")
    assert on_sqlite.work(language).wait() == 1
    assert "before its `hello`" in "".join(on_sqlite.read("stderr"))
    assert (job.status().state, job.status().attempts) == ("pending", 0)


def test_work_01_a_stop_at_any_moment_strands_no_job(world, language):
    jobs = [world.enqueue("add", a=number, b=0) for number in range(60)]
    for job in jobs[:30:10]:
        worker = world.work(language)
        job.result(MAX_WAIT)
        until(lambda: sum("working on" in line for line in world.read("stderr")) == len(world.workers))
        worker.terminate()
        assert worker.wait() == 0
        assert {(status.state, status.attempts) for status in map(esker.JobHandle.status, jobs)} <= {
            ("done", 1),
            ("pending", 0),
        }


def test_work_01_jobs_may_finish_when_a_service_manager_signals_all_processes(on_sqlite, language):
    worker, job = on_sqlite.work(language, "--processes=1", "--grace=100"), on_sqlite.enqueue("steady")
    until(on_sqlite.read)
    for process in on_sqlite.processes():
        os.kill(process, signal.SIGTERM)
    until(lambda: any("stopping" in line for line in on_sqlite.read("stderr")))
    on_sqlite.touch("go")
    assert (worker.wait(), job.status().state) == (0, "done")


def test_work_03_an_order_goes_through_steps_a_repair_children_and_a_sleep(world, language):
    world.work(language)
    job = world.enqueue("order")
    until(lambda: '"signal"' in world.esker("queue", "show", "order", job.id, "--json"))
    assert job.signal("approval", "yes")
    assert dead(job) == "yes is no approval"
    assert job.signal("approval", True) and not job.signal("approval", False)
    world.esker("queue", "redrive", "order", job.id)
    assert job.result(MAX_WAIT) == ["charged", 2, [3, 0.1 + 0.2], "none"]
    assert world.read() == ["charged"]


def test_work_03_each_run_takes_the_same_branch_and_no_step_is_cut_off(world, language):
    job = world.enqueue("race")
    assert job.signal("reject") and job.signal("approve")
    world.work(language)
    until(lambda: "slow" in world.read() and job.status().state == "pending")
    world.esker("queue", "run-now", "race", job.id)
    job.result(MAX_WAIT)
    assert world.read() == ["reject", "slow", "reject"]


def test_work_03_a_failed_job_is_retried_and_can_be_redriven(world, language):
    world.work(language)
    job = world.enqueue("flaky", SOON | {"max_attempts": 2})
    assert "attempt 2" in dead(job).splitlines()[0]
    world.touch("fixed")
    world.esker("queue", "redrive", "flaky", job.id)
    assert (job.result(MAX_WAIT), world.read()) == ("fixed", ["attempt 1", "attempt 2"])


def test_work_04_a_cancellation_ends_a_handler_with_its_subprocesses_and_others_go_on(world, language):
    world.work(language)
    job = world.enqueue("hang")
    until(world.read)
    assert any(line[0] == "sleep" for line in world.processes().values())
    assert job.cancel()
    until(lambda: world.read() == ["hangs", "cleaned"])
    until(lambda: all(line[0] != "sleep" for line in world.processes().values()))
    assert world.enqueue("add", a=1, b=1).result(MAX_WAIT) == 2
    assert dead(world.enqueue("slow", {"max_attempts": 1})) == "timed out"
    assert world.enqueue("add", a=1, b=2).result(MAX_WAIT) == 3


def test_work_04_a_stuck_process_is_killed_and_its_other_jobs_lose_no_attempt(on_sqlite, language):
    on_sqlite.work(language)
    other, once = (on_sqlite.enqueue("steady", {"max_attempts": attempts}) for attempts in (2, 1))
    until(lambda: len(on_sqlite.read()) == 2)
    job = on_sqlite.enqueue("stuck")
    until(lambda: "stuck" in on_sqlite.read())
    assert job.cancel()
    on_sqlite.touch("go")
    other.result(MAX_WAIT)
    assert "process ended" in dead(once)
    assert on_sqlite.read() == ["steady 1", "steady 1", "stuck", "steady 1"]
    assert any("ignored its cancellation" in line for line in on_sqlite.read("stderr"))


def test_work_04_only_the_job_that_kills_its_process_dies(world, language):
    world.work(language)
    other = world.enqueue("steady", SOON | {"max_attempts": 2})
    until(world.read)
    assert "process ended" in dead(world.enqueue("killer", SOON | {"max_attempts": 3}))
    world.touch("go")
    other.result(MAX_WAIT)


def test_work_04_a_job_that_has_returned_is_done_before_another_kills_its_process(on_sqlite, language):
    on_sqlite.work(language)
    first = on_sqlite.enqueue("meet", {"max_attempts": 1}, kills=False)
    until(on_sqlite.read)
    assert "process ended" in dead(on_sqlite.enqueue("meet", {"max_attempts": 1}, kills=True))
    assert first.result(MAX_WAIT) is True


def test_work_04_a_handler_that_blocks_its_interpreter_keeps_its_claim(world, language):
    world.work(language, "--processes=2")
    world.enqueue("busy", {"visibility_timeout_s": 2}).result(MAX_WAIT)
    assert world.read() == ["busy"]


def test_work_04_a_killed_worker_leaves_no_process_and_its_job_runs_again(world, language):
    world.work(language)
    world.enqueue("hang", {"visibility_timeout_s": 2})
    until(world.read)
    kill_esker(world)
    world.work(language)
    until(lambda: world.read().count("hangs") == 2)


def test_work_04_the_worker_outlives_its_connections(on_postgres, language):
    on_postgres.work(language)
    job = on_postgres.enqueue("steady")
    until(on_postgres.read)
    on_postgres.app.close()
    on_postgres.sql(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()"
    )
    on_postgres.touch("go")
    job.result(MAX_WAIT)
    assert (on_postgres.enqueue("add", a=1, b=1).result(MAX_WAIT), on_postgres.read()) == (2, ["steady 1"])


def test_work_02_a_result_that_is_too_large_fails_no_job(on_sqlite, language):
    on_sqlite.work(language)
    other = on_sqlite.enqueue("steady")
    until(on_sqlite.read)
    huge = on_sqlite.enqueue("huge")
    with pytest.raises(esker.Error, match="larger than 16 MiB"):
        huge.result(MAX_WAIT)
    assert huge.status().state == "done"
    on_sqlite.esker("queue", "enqueue", "add", "no JSON")
    assert dead(on_sqlite.app.queue("add").job(other.id + 2)) == "the payload is not JSON"
    on_sqlite.touch("go")
    other.result(MAX_WAIT)
    assert on_sqlite.read() == ["steady 1"]


def test_work_07_writes_in_the_apps_transaction_happen_once_through_kills(world, language):
    world.sql("CREATE TABLE entries (job bigint, step int)")
    options, chance, jobs = SOON | {"max_attempts": 1000, "visibility_timeout_s": 2}, random.Random(1), []

    def entries():
        return world.sql("SELECT job, step FROM entries ORDER BY job, step")

    world.work(language, "--processes=2")
    for kill in range(100 if os.environ.get("ESKER_TEST_THOROUGH") else 6):
        jobs += [world.enqueue("book", options) for _ in range(2)]
        goal = min(len(entries()) + chance.randint(1, 6), 4 * len(jobs))
        until(lambda goal=goal: len(entries()) >= goal)
        if kill % 3:
            os.kill(chance.choice(until(lambda: children(world))), signal.SIGKILL)
            continue
        kill_esker(world)
        world.work(language, "--processes=2")
    until(lambda: json.loads(world.esker("queue", "jobs", "book", "--json")) == [])
    assert entries() == [(job.id, step) for job in jobs for step in range(4)]
    assert world.is_postgres or world.sql("PRAGMA integrity_check") == [("ok",)]


def test_cp_02_a_step_that_waits_for_its_own_transaction_fails_with_the_reason(on_postgres, language):
    on_postgres.work(language)
    assert "commit that before the job's next call" in dead(on_postgres.enqueue("hasty", {"max_attempts": 1}))
    assert on_postgres.enqueue("add", a=1, b=1).result(MAX_WAIT) == 2
