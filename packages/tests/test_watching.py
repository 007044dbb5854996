"""What an app learns of jobs that fail or stall in a worker, and the hooks of a Python process."""

import asyncio
import json
import os
import re
import signal
import sys
import time
from types import SimpleNamespace

import esker
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, until
from esker import _processes
from esker.testing import Jobs

STALL = "all slots of this worker"


def work(world, language, *queues, **variables):
    if language == "node":
        return world.start("node", APPS / "watched.mjs", *queues, **variables)
    flags = [f"--queue={queue}" for queue in queues]
    return world.start(sys.executable, APPS / "watched.py", "--processes=1", *flags, **variables)


def entries(world, name, count):
    until(lambda: len(world.read(name)) >= count)
    return [json.loads(line) for line in world.read(name)]


@pytest.mark.parametrize("setup", ["plain", "tagged"])
def test_work_43_an_event_in_sentry_has_the_context_of_its_job_alone(on_sqlite, language, setup):
    work(on_sqlite, language, "overlaps", "hangs", "blocks", "crashes", SENTRY=setup)
    rounds = [
        [("overlaps", "ada"), ("overlaps", "bob")],
        [("hangs", "cy")],
        [("blocks", "dee")],
        [("crashes", None)],
        [("blocks", None)],
    ]

    expected = []
    for calls in rounds:
        for queue, user in calls:
            tags = {
                "esker.queue": queue,
                "esker.job_id": str(on_sqlite.enqueue(queue, {"max_attempts": 1}, user=user).id),
            }
            tags |= ({user: "yes"} if user else {}) | ({"app": "shop"} if setup == "tagged" else {})
            # The logger and a hook each make an event, and so does a run that has a user.
            expected += [{"user": user and {"id": user}, "tags": tags}] * (3 if user else 2)
        events = entries(on_sqlite, "events", len(expected))
    assert sorted(events, key=lambda event: event["tags"]["esker.job_id"]) == expected
    # No two jobs share a trace.
    traces = {tuple(entry) for entry in entries(on_sqlite, "traces", len(expected))}
    assert len({trace for _, trace in traces}) == len(traces)


def test_work_42_the_hook_of_another_process_gets_the_payload_after_a_crash(on_sqlite, language):
    on_sqlite.enqueue("crashes", {"max_attempts": 1}, user="ada")
    work(on_sqlite, language, "crashes")
    assert entries(on_sqlite, "failures", 1) == [["crash", {"user": "ada"}]]
    assert not re.search(r"\bada\b", "".join(on_sqlite.read("stderr")))


def test_work_16_a_report_outlives_the_crash_of_the_next_job(on_sqlite):
    on_sqlite.enqueue("crashes", {"max_attempts": 1}, user="ada")
    work(on_sqlite, "python", "crashes", HOLD_FIRST_REPORT="1")
    entries(on_sqlite, "held", 1)

    on_sqlite.enqueue("crashes", {"max_attempts": 1}, user="bob")
    assert sorted(payload["user"] for _, payload in entries(on_sqlite, "failures", 2)) == ["ada", "bob"]


def test_ci_12_a_worker_with_two_kinds_of_queues_counts_once(on_sqlite):
    on_sqlite.app.migrate()
    work(on_sqlite, "python", "child", "blocking_child")
    until(lambda: on_sqlite.sql("SELECT count(*) FROM esker_workers WHERE description LIKE '%child%'") == [(2,)])
    assert "1 live worker" in on_sqlite.run(PROGRAM, "--store", on_sqlite.url, "doctor").stdout


@pytest.mark.parametrize(("prefix", "slots"), [("", 2), ("blocking_", 1)])
def test_work_44_if_tasks_wait_for_results_in_all_slots_the_newest_fails(on_sqlite, language, prefix, slots):
    *others, newest = [on_sqlite.enqueue(f"{prefix}parent", {"max_attempts": 1}) for _ in range(slots)]
    work(on_sqlite, language, f"{prefix}parent", f"{prefix}child")
    with pytest.raises(esker.JobFailed, match=f"{STALL}.*use `spawn` and `join`"):
        newest.result(MAX_WAIT)
    assert [job.result(MAX_WAIT) for job in others] == [1] * (slots - 1)


def test_work_44_a_wait_that_has_ended_is_no_stall(on_sqlite, language):
    parents = [on_sqlite.enqueue("patient_parent", {"max_attempts": 1}) for _ in range(2)]
    work(on_sqlite, language, "patient_parent", "child", "blocking_parent", "blocking_child")
    entries(on_sqlite, "log", 2)

    # A later stall, in other slots, shows that the worker has had its time.
    with pytest.raises(esker.JobFailed, match=STALL):
        on_sqlite.enqueue("blocking_parent").result(MAX_WAIT)
    assert [job.status().state for job in parents] == ["running"] * 2


@pytest.mark.parametrize(("language", "task"), [("python", "shell"), ("node", "shell"), ("node", "sync_shell")])
def test_work_45_a_timeout_stops_a_shell_before_its_next_command(on_sqlite, language, task):
    """Each of many shells gets its chance. Without a kill, their first commands would end soon after the timeout."""
    # The ids of a shell and its command lie far apart, so no order by id or hash puts all parents first.
    shells = "for n in $(seq 20); do (sleep 0.1; for n in $(seq 8); do /bin/true; done; sleep 5; echo b >> log) & done"
    on_sqlite.enqueue(task, {"max_attempts": 1}, line=f"echo a >> log; {shells}; wait; echo b >> log")
    worker = work(on_sqlite, language, task)
    [[cause, _]] = entries(on_sqlite, "failures", 1)
    until(lambda: all(line[0] not in ("sleep", "/bin/sh") for line in on_sqlite.processes().values()))
    assert (cause, on_sqlite.read(), worker.poll()) == ("timeout", ["a"], None)


def test_work_45_python_stops_each_generation_of_subprocesses_before_the_next(monkeypatch):
    """subprocesses.test.mjs has the same for Node."""
    me, recent = 100, sys.maxsize
    table = [
        _processes.Process(id=11, parent=12, group=13, start_tick=recent),
        _processes.Process(id=12, parent=13, group=me, start_tick=recent),
        # This child has its own session, and the next process is an orphan.
        _processes.Process(id=13, parent=me, group=13, start_tick=recent),
        _processes.Process(id=14, parent=1, group=me, start_tick=recent),
        # These are older than the run, or not the task's.
        _processes.Process(id=15, parent=me, group=me, start_tick=0),
        _processes.Process(id=16, parent=1, group=16, start_tick=recent),
    ]
    signals = []
    system = SimpleNamespace(getpid=lambda: me, sysconf=os.sysconf, kill=lambda *call: signals.append(call))
    monkeypatch.setattr(_processes, "os", system)
    monkeypatch.setattr(_processes, "_others", lambda: table)

    _processes.kill(_processes.freeze_started_since(time.monotonic()))
    assert signals == [(id, number) for number in (signal.SIGSTOP, signal.SIGKILL) for id in (13, 14, 12, 11)]


def test_work_45_node_stops_each_generation_of_subprocesses_before_the_next(on_sqlite):
    done = on_sqlite.run("node", APPS / "node-runs/subprocesses.test.mjs")
    assert done.returncode == 0, done.stdout + done.stderr


HOOKS = """
import asyncio, os, sys, threading
import esker

app = esker.App(os.environ["DATABASE_URL"], max_jobs_per_process=2)
loops = []

def log(line):
    with open("log", "a") as file:
        file.write(f"{os.getpid()} {line}\\n")

@app.on_start
async def open_pool():
    if "FAILS" in os.environ:
        raise ConnectionError("no pool")
    loops.append(asyncio.get_running_loop())
    log("open")

@app.on_start
def second():
    log(f"main {threading.current_thread() is threading.main_thread()}")

@app.on_stop
async def close_pool():
    await asyncio.to_thread(log, f"close {loops == [asyncio.get_running_loop()]}")
    if "HANGS" in os.environ:
        await asyncio.Event().wait()

@app.on_stop
def fails():
    log("fails")
    raise ValueError("cannot stop")

@app.task(keep_done=60)
async def use_pool():
    log(f"task {loops == [asyncio.get_running_loop()]}")
    return os.getpid()

@app.task(max_attempts=1, timeout=0.1)
def hangs():
    log("hangs")
    threading.Event().wait()

if __name__ == "__main__":
    app.work("--processes=1", f"--queue={os.environ['QUEUE']}")
"""


def work_with_hooks(world, queue="use_pool", **variables):
    (world.folder / "hooks.py").write_text(HOOKS)
    return world.start(sys.executable, "hooks.py", QUEUE=queue, **variables)


def test_work_41_each_process_calls_the_hooks_around_its_jobs_on_their_event_loop(on_sqlite):
    worker = work_with_hooks(on_sqlite)
    processes = [on_sqlite.enqueue("use_pool").result(MAX_WAIT) for _ in range(3)]
    worker.send_signal(signal.SIGTERM)
    assert worker.wait(MAX_WAIT) == 0

    for process, jobs in [(processes[0], 2), (processes[2], 1)]:
        lines = [line.removeprefix(f"{process} ") for line in on_sqlite.read() if line.startswith(f"{process} ")]
        assert lines == ["open", "main True", *["task True"] * jobs, "fails", "close True"]
    assert on_sqlite.read("stderr").count("ValueError: cannot stop") == 2


def test_work_41_a_process_that_is_replaced_after_a_timeout_calls_its_stop_hooks(on_sqlite):
    on_sqlite.enqueue("hangs", {"max_attempts": 1})
    work_with_hooks(on_sqlite, "hangs")
    first = until(on_sqlite.read)[0].split()[0]
    until(lambda: int(first) not in on_sqlite.processes())
    assert [line for line in on_sqlite.read() if line.startswith(f"{first} ")][-2:] == [
        f"{first} fails",
        f"{first} close True",
    ]


def test_work_41_a_failed_start_hook_keeps_the_worker_from_starting(on_sqlite):
    job = on_sqlite.enqueue("use_pool")
    assert work_with_hooks(on_sqlite, FAILS="1").wait(MAX_WAIT) == 1
    assert "ConnectionError: no pool" in on_sqlite.read("stderr")
    assert (job.status().attempts, on_sqlite.read()) == (0, [])


def test_work_41_a_stop_hook_that_hangs_is_cut_off_and_logged(on_sqlite):
    worker = work_with_hooks(on_sqlite, HANGS="1")
    on_sqlite.enqueue("use_pool").result(MAX_WAIT)
    stopped_at = time.monotonic()
    worker.terminate()
    assert worker.wait(MAX_WAIT) == 0
    # A busy machine can only make this longer.
    assert time.monotonic() - stopped_at >= 3
    assert any("before its stop hooks have finished; they have 3 s" in line for line in on_sqlite.read("stderr"))


def test_work_41_a_test_calls_the_hooks_around_its_jobs(on_sqlite):
    app, calls = on_sqlite.app, []

    def note(name):
        async def call():
            calls.append((name, asyncio.get_running_loop()))

        return call

    app.on_start(note("start"))
    app.on_stop(note("stop"))
    task = app.task(name="task")(note("task"))

    async def run(jobs):
        await jobs.arun_ready()
        assert calls == [(name, asyncio.get_running_loop()) for name in ("start", "task", "stop")]

    with Jobs(app) as jobs:
        task.enqueue()
        asyncio.run(run(jobs))
        jobs.run_ready()
    assert [name for name, _ in calls[3:]] == ["start", "stop"]


SLOW_HOOK = """
import os, time
import esker

app = esker.App(os.environ["DATABASE_URL"])

def log(line):
    with open("log", "a") as file:
        print(line, file=file)

@app.on_error
def wait(failure):
    log(f"hook {failure.job_id}")
    while not os.path.exists("go"):
        time.sleep(0.01)

@app.task
async def fail(text):
    log("run")
    raise esker.Fail("no")

@app.consumer("events", "counter", ttl=77)
async def count(batch):
    log("batch")
    await batch.asave()

if __name__ == "__main__":
    app.work("--processes=1")
"""


def test_work_78_no_handler_starts_until_a_hook_has_finished_a_report_of_16_mib(on_sqlite):
    (on_sqlite.folder / "slow_hook.py").write_text(SLOW_HOOK)
    on_sqlite.app.migrate()
    # Only SQL takes so large a payload.
    with on_sqlite.connect() as connection:
        on_sqlite.app.queue("fail").using(connection).enqueue(text="x" * (16 << 20))
        connection.commit()
    on_sqlite.start(sys.executable, "slow_hook.py")
    until(lambda: "hook 1" in on_sqlite.read())

    second = on_sqlite.enqueue("fail", text="")
    on_sqlite.app.publish("events", 1)
    until(lambda: second.status().state != "pending")
    until(lambda: on_sqlite.sql("SELECT 1 FROM esker_locks WHERE ttl = 77"))
    # Other work gives the worker the time to start the handlers, if it would.
    on_sqlite.esker("queue", "list")
    assert on_sqlite.read() == ["run", "hook 1"]

    on_sqlite.touch("go")
    until(lambda: sorted(on_sqlite.read()[2:]) == ["batch", "hook 2", "run"])
