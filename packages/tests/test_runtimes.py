"""Crashes, redrives, changed settings and stops, with real processes, for every kind of worker.

The apps are apps/runtimes.py, apps/runtimes.mjs, and the example `runtime_scenarios` of esker-coord. They have
three queues of each kind:

- `task` performs an action, and returns its job's name.
- `saga` does that in a step. If the step fails, it compensates, and returns the type of the error.
- `parallel` has five failing steps beside one with a fallback, and then a clean-up step.

Each action logs its beginning and its end. A test steers them with the files `go`, `crash` and `repaired`:

- `return` does nothing.
- `hold` waits for `go`. If it begins after `crash`, it only takes long enough to be hit by another crash.
- `outlast_stop` waits until its worker is stopping, and then for `go`.
- `kill_process` waits for `crash`. So does `kill_worker`, which has the test kill all processes, as the kernel
  does when a container is out of memory.
- `fail` fails until `repaired`. So does `fail_later`, which first waits for `go`.
"""

import os
import signal
import sys
from collections import Counter
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, until


@dataclass(frozen=True)
class Runtime:
    command: tuple
    combinators: tuple
    kinds: tuple = ("async",)
    has_supervisor: bool = True


RUST_APP = Path(PROGRAM).parent / "examples/runtime_scenarios"
PYTHON_APP = (sys.executable, APPS / "runtimes.py")
NODE_APP = ("node", APPS / "runtimes.mjs")
ASYNCIO = ("gather", "TaskGroup", "return_exceptions")
PROMISES = ("all", "allSettled")

RUNTIMES = {
    "rust_worker": Runtime((RUST_APP,), ("join", "try_join"), has_supervisor=False),
    "python_async": Runtime(PYTHON_APP, ASYNCIO),
    "python_blocking": Runtime((*PYTHON_APP, "--processes=3"), ASYNCIO, ("blocking",)),
    "python_threads": Runtime(PYTHON_APP, ASYNCIO, ("threads",)),
    "node_work": Runtime(NODE_APP, PROMISES),
    "node_start": Runtime((*NODE_APP, "--start"), PROMISES, has_supervisor=False),
}
MIXED_RUNTIMES = {
    "python_mixed": Runtime((*PYTHON_APP, "--processes=1"), ASYNCIO, ("async", "blocking", "threads")),
    "node_mixed": Runtime((*NODE_APP, "--processes=1"), PROMISES, ("async", "blocking")),
}
ASYNC_SUPERVISORS = ["python_async", "node_work"]

# No claim expires by itself, however slow the machine is.
JOB_OPTIONS = {"max_attempts": 2, "backoff_base_s": 1, "visibility_timeout_s": 3600}


def matrix(runtimes=RUNTIMES, *, plain):
    """Runs a scenario for these runtimes on both engines. The plain run has those in `plain`, on SQLite."""
    cases = []
    for runtime in runtimes:
        for engine in ("sqlite", "postgres"):
            marks = [] if engine == "sqlite" and runtime in plain else [pytest.mark.full_matrix]
            cases.append(pytest.param(engine, runtime, marks=marks))
    return pytest.mark.parametrize(("world", "service"), cases, indirect=True)


class Service:
    """A worker, with the service manager that restarts it."""

    def __init__(self, world, runtime):
        self.world = world
        self.runtime = runtime
        self.process = None
        self.memory_kills = 0

    def start(self, *flags):
        self.process = self.world.start(*self.runtime.command, *flags, KINDS=" ".join(self.runtime.kinds))

    def restart(self):
        """Kills all processes, and starts the worker as if the visibility timeout had passed since."""
        self.world.kill_processes()
        jobs = "esker.jobs" if self.world.is_postgres else "esker_jobs"
        self.world.sql(f"UPDATE {jobs} SET claim_expires_at = claimed_at - 1 WHERE claim_expires_at IS NOT NULL")
        self.start()

    def keep_running_until_ended(self, jobs):
        def have_ended():
            if self.count("out_of_memory").total() > self.memory_kills:
                self.restart()
                self.memory_kills += 1
            elif self.process.poll() is not None:
                assert not self.runtime.has_supervisor
                until(lambda: not self.world.processes())
                self.restart()
            return all(job.status().state in ("done", "dead") for job in jobs)

        until(have_ended)

    def queue(self, task, kind=None):
        return f"{kind or self.runtime.kinds[0]}_{task}"

    def configure(self, task, setting):
        for kind in self.runtime.kinds:
            self.world.esker("queue", "configure", self.queue(task, kind), setting)

    def enqueue(self, task, *, kind=None, options=JOB_OPTIONS, **payload):
        return self.world.enqueue(self.queue(task, kind), options, **payload)

    def run_one_job(self):
        """Returns when the worker has finished a job in another queue than `task`."""
        job = self.enqueue("saga", name="probe", action="return", fail_on_crash=False)
        job.result(MAX_WAIT)

    def events(self):
        """Returns the event, the name and the process id from each line of the log."""
        return [line.split() for line in self.world.read()]

    def count(self, wanted):
        return Counter(name for event, name, _ in self.events() if event == wanted)

    def wait_for_beginnings(self, count):
        """Returns the process id of each action that has begun."""
        until(lambda: self.count("begin").total() >= count)
        return [int(process) for event, _, process in self.events() if event == "begin"]

    def crash_beside(self, culprits, neighbours):
        """Lets the culprits crash while all jobs run, and waits for the end of all."""
        self.start()
        self.wait_for_beginnings(len(culprits + neighbours))
        self.world.touch("crash")
        self.keep_running_until_ended(culprits)

        # A neighbour with a process of its own may still be in its first attempt.
        self.world.touch("go")
        self.keep_running_until_ended(neighbours)

    def stop(self):
        self.process.terminate()
        assert self.process.wait(MAX_WAIT) == 0


@pytest.fixture
def service(request, world):
    if request.param == "rust_worker":
        assert RUST_APP.exists(), "`cargo test --workspace --no-run` builds the Rust app beside the program"
    world.app.migrate()
    return Service(world, (RUNTIMES | MIXED_RUNTIMES)[request.param])


def outcome(job):
    status = job.status()
    return status.result if status.state == "done" else status.state


def assert_one_at_a_time(events):
    actions = [(event, name) for event, name, _ in events if event in ("begin", "end", "out_of_memory")]
    assert actions
    for (event, name), (_, next_name) in pairwise(actions):
        assert event != "begin" or next_name == name, actions


def check_that_only_the_culprit_dies(service, action):
    kinds = service.runtime.kinds
    neighbours = {"earlier": service.enqueue("task", name="earlier", action="hold")}
    culprit = service.enqueue("task", name="culprit", action=action)
    neighbours |= {kind: service.enqueue("task", kind=kind, name=kind, action="hold") for kind in kinds}

    service.crash_beside([culprit], list(neighbours.values()))

    assert [outcome(job) for job in neighbours.values()] == list(neighbours)
    assert (outcome(culprit), service.count("begin")["culprit"]) == ("dead", 2)
    assert service.count("end") == dict.fromkeys(neighbours, 1)


@matrix(plain=["rust_worker", "python_threads", "node_start"])
def test_cj_21_only_the_job_that_kills_its_process_dies(service):
    check_that_only_the_culprit_dies(service, "kill_process")


@matrix(RUNTIMES | MIXED_RUNTIMES, plain=["python_mixed", "node_work"])
def test_cj_21_only_the_job_that_kills_its_whole_worker_dies(service):
    check_that_only_the_culprit_dies(service, "kill_worker")

    events = service.events()
    first_crash = [event for event, *_ in events].index("out_of_memory")
    assert_one_at_a_time(events[first_crash:])


@pytest.mark.parametrize("action", ["kill_process", pytest.param("kill_worker", marks=pytest.mark.full_matrix)])
@matrix([*ASYNC_SUPERVISORS, "rust_worker", "python_threads", "node_start"], plain=["rust_worker", "python_async"])
def test_cj_47_a_crash_during_a_last_attempt_costs_only_the_culprit_its_life(world, service, action):
    neighbour = service.enqueue("task", name="neighbour", action="hold")
    culprit = service.enqueue("task", name="culprit", action=action)
    world.sql(f"UPDATE {'esker.jobs' if world.is_postgres else 'esker_jobs'} SET attempts = 1")
    single = service.enqueue("task", options=JOB_OPTIONS | {"max_attempts": 1}, name="single", action="hold")

    service.crash_beside([culprit], [neighbour, single])

    assert [outcome(job) for job in (neighbour, culprit, single)] == ["neighbour", "dead", "dead"]
    assert service.count("begin") == {"neighbour": 2, "culprit": 2, "single": 1}


@pytest.mark.parametrize(("runtime", "setting"), [("python_blocking", "true"), ("python_async", "false")])
def test_cj_47_a_last_attempt_counts_in_a_process_of_its_own_and_without_isolation(on_sqlite, runtime, setting):
    on_sqlite.app.migrate()
    service = Service(on_sqlite, RUNTIMES[runtime])
    service.configure("task", f"--isolate={setting}")
    culprit = service.enqueue("task", name="culprit", action="kill_process")
    on_sqlite.sql("UPDATE esker_jobs SET attempts = 1")

    service.crash_beside([culprit], [])

    assert (outcome(culprit), service.count("begin")) == ("dead", {"culprit": 1})


@pytest.mark.parametrize("action", ["kill_process", pytest.param("kill_worker", marks=pytest.mark.full_matrix)])
@matrix(plain=["rust_worker", "python_async", "python_blocking", "node_start"])
def test_cp_16_a_step_that_crashes_alone_fails_and_a_neighbours_step_does_not(service, action):
    culprit = service.enqueue("saga", name="culprit", action=action, fail_on_crash=True)
    neighbour = service.enqueue("saga", name="neighbour", action="hold", fail_on_crash=True)

    service.crash_beside([culprit], [neighbour])

    assert (outcome(culprit), outcome(neighbour)) == ("OutcomeUnknown", "neighbour")
    assert (service.count("begin")["culprit"], service.count("compensate")) == (2, {"culprit": 1})


@matrix(ASYNC_SUPERVISORS, plain=["node_work"])
def test_cp_16_a_step_in_a_process_of_its_own_outlives_a_crash_of_the_whole_worker(world, service):
    job = service.enqueue("saga", name="bystander", action="hold", fail_on_crash=True)
    service.start()
    os.kill(service.wait_for_beginnings(1)[0], signal.SIGKILL)
    service.wait_for_beginnings(2)

    service.restart()
    world.touch("go")

    assert job.result(MAX_WAIT) == "bystander"
    assert (service.count("begin"), service.count("compensate")) == ({"bystander": 3}, {})


@matrix(plain=["rust_worker", "python_threads", "node_work"])
def test_cp_16_without_the_option_a_step_that_crashes_makes_its_job_dead(service):
    culprit = service.enqueue("saga", name="culprit", action="kill_process", fail_on_crash=False)

    service.crash_beside([culprit], [])

    assert outcome(culprit) == "dead"
    assert (service.count("begin"), service.count("compensate")) == ({"culprit": 2}, {})


@matrix(plain=["rust_worker", "python_async", "node_work"])
def test_cp_15_one_redrive_retries_all_parallel_failures_but_not_a_handled_one(world, service):
    queue = service.queue("parallel")
    parts = [f"part{number}" for number in range(5)]
    jobs = {name: service.enqueue("parallel", combinator=name) for name in service.runtime.combinators}
    service.start()

    until(lambda: {f"{name}/{part}" for name in jobs for part in parts} <= service.count("begin").keys())
    for job in jobs.values():
        until(lambda job=job: "card is broken" in world.esker("queue", "show", queue, job.id, "--json"))
    world.touch("go")
    until(lambda: all(outcome(job) == "dead" for job in jobs.values()))

    world.touch("repaired")
    for job in jobs.values():
        world.esker("queue", "redrive", queue, job.id, "--force")
        job.result(MAX_WAIT)
    service.stop()

    attempts = dict.fromkeys(parts, 2) | {"card": 1, "wallet": 1, "cleanup": 1}
    assert service.count("begin") == {f"{name}/{step}": attempts[step] for name in jobs for step in attempts}
    assert service.count("failed") == {str(job.id): 1 for job in jobs.values()}
    assert "never retrieved" not in "".join(world.read("stderr"))


@pytest.mark.parametrize("isolate", [True, False])
@matrix(plain=["rust_worker"])
def test_cj_21_a_running_worker_follows_a_change_of_isolate(world, service, isolate):
    service.configure("task", f"--isolate={not isolate}".lower())
    jobs = [service.enqueue("task", name=f"job{number}", action="hold") for number in range(3)]
    service.start()
    service.wait_for_beginnings(3)
    world.esker("queue", "pause", service.queue("task"))
    service.restart()
    service.run_one_job()
    (world.folder / "log").unlink()

    service.configure("task", f"--isolate={isolate}".lower())
    if isolate:
        world.touch("crash")
    world.esker("queue", "resume", service.queue("task"))

    service.wait_for_beginnings(3)
    if isolate:
        assert_one_at_a_time(service.events())
    else:
        assert [outcome(job) for job in jobs] == ["running"] * 3


@pytest.mark.parametrize("isolate", [True, False])
@matrix([*ASYNC_SUPERVISORS, "python_threads"], plain=["python_async"])
def test_work_04_a_change_of_isolate_decides_about_processes_for_last_attempts(service, isolate):
    service.configure("task", f"--isolate={not isolate}".lower())
    service.enqueue("task", name="first", action="hold")
    service.enqueue("task", name="second", action="hold")
    service.start()
    [process] = set(service.wait_for_beginnings(2))

    service.configure("task", f"--isolate={isolate}".lower())
    os.kill(process, signal.SIGKILL)

    assert len(set(service.wait_for_beginnings(4)[2:])) == (2 if isolate else 1)


def begin_to_stop(service):
    """Returns a job that runs in a worker which has got SIGTERM."""
    job = service.enqueue("task", name="finished", action="outlast_stop")
    service.start()
    service.wait_for_beginnings(1)
    service.process.terminate()
    until(lambda: service.count("stopping"))
    return job


@matrix(plain=["rust_worker", "node_start"])
def test_cj_27_sigterm_lets_running_jobs_finish_and_starts_no_other(world, service):
    running = begin_to_stop(service)
    late = service.enqueue("task", name="late", action="return")
    world.touch("go")

    assert service.process.wait(MAX_WAIT) == 0
    assert (outcome(running), outcome(late), late.status().attempts) == ("finished", "pending", 0)
    assert world.processes() == {}


@pytest.mark.parametrize("second_signal", ["SIGTERM", "SIGINT"])
@matrix(["rust_worker"], plain=["rust_worker"])
def test_cj_27_a_second_signal_ends_the_grace_period_and_releases_the_job(service, second_signal):
    job = begin_to_stop(service)
    service.process.send_signal(signal.Signals[second_signal])

    assert service.process.wait(MAX_WAIT) == 0
    assert (outcome(job), job.status().attempts) == ("pending", 0)


@matrix(ASYNC_SUPERVISORS, plain=["node_work"])
def test_work_04_last_attempts_after_a_crash_take_at_most_two_extra_processes(world, service):
    options = JOB_OPTIONS | {"max_attempts": 3}
    jobs = [service.enqueue("task", options=options, name=f"job{number}", action="hold") for number in range(16)]
    service.start("--processes=1")
    os.kill(service.wait_for_beginnings(16)[-1], signal.SIGKILL)

    # A report that the next crash cuts off would get a process too (WORK-16). The outcome of a later job follows the
    # confirmations of these reports.
    until(lambda: service.count("failed").total() == 16)
    service.run_one_job()
    begun = 2 * 16 + 1
    os.kill(service.wait_for_beginnings(begun)[-1], signal.SIGKILL)

    def count_processes():
        processes = world.processes().items()
        count = sum(pid != service.process.pid and command[0] != PROGRAM for pid, command in processes)
        assert count <= 1 + 2
        return count

    service.wait_for_beginnings(begun + 2)
    until(lambda: count_processes() == 1 + 2 and all(job.status().state == "running" for job in jobs))
    # The waiting jobs would survive the death of the whole worker.
    until(lambda: sorted(job.status().attempts for job in jobs) == [2] * 14 + [3] * 2)
    world.touch("go")
    until(lambda: count_processes() == 1 and all(job.status().state == "done" for job in jobs))

    assert len(set(service.wait_for_beginnings(begun + 16)[begun:])) == 16


@pytest.mark.parametrize("arrival", ["backlog", "later"])
@matrix(ASYNC_SUPERVISORS, plain=["python_async"])
def test_work_11_jobs_are_spread_evenly_over_the_processes(world, service, arrival):
    if arrival == "later":
        service.start("--processes=4")
        service.run_one_job()
        (world.folder / "log").unlink()
    for number in range(40):
        service.enqueue("task", name=f"job{number}", action="hold")
    if arrival == "backlog":
        service.start("--processes=4")

    assert list(Counter(service.wait_for_beginnings(40)).values()) == [10] * 4
