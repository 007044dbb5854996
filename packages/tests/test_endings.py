"""Takes every way in which a job can end, and compares the store, the log, the hooks and the metrics.

The apps are apps/endings.py, apps/endings.mjs, and the example `runtime_scenarios` of esker-coord. Their queue
`endings` performs the payload's action, and `timeouts` does so with a short timeout. A Rust handler crashes by
a panic. A run appends its job's id to the file `log`, and the error hook appends the id, the job's state and the
cause to `hooks`. The Rust app has no server, and appends each change of a metric to `metrics`.
"""

import re
import sys
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from typing import Any

import esker
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, World, until
from test_operating import probe
from test_runtimes import RUST_APP

COMMANDS = {
    "rust": (RUST_APP, "--endings"),
    "python": (sys.executable, APPS / "endings.py"),
    "node": ("node", APPS / "endings.mjs"),
}

# No job is retried, and no claim expires, however slow the machine is.
OPTIONS = {"max_attempts": 2, "backoff_base_s": 3600, "visibility_timeout_s": 3600}
LAST = {"max_attempts": 1}
HOUR = 3600


@dataclass(frozen=True)
class Ending:
    action: str
    result: str
    """The label in `esker_jobs_total`."""
    error: str | None = None
    """A part of the stored error."""
    causes: tuple[str, str] | None = None
    """The hook's cause in the packages and in Rust."""
    options: dict[str, Any] = field(default_factory=dict)


ENDINGS = [
    Ending("return", "done"),
    Ending("raise", "retried", "broken", ("handler", "Error")),
    Ending("raise", "dead", "broken", ("handler", "Error"), LAST),
    Ending("fail", "dead", "broken", ("handler", "Error")),
    Ending("time_out", "retried", "timed out", ("timeout", "Timeout")),
    Ending("time_out", "dead", "timed out", ("timeout", "Timeout"), LAST),
    Ending("crash", "retried", "process ended|panicked", ("crash", "Panic")),
    Ending("crash", "dead", "process ended|panicked", ("crash", "Panic"), LAST),
    Ending("snooze", "released"),
    Ending("sleep", "released"),
]
CANCELLED = Ending("hold", "lost")
UNDECODABLE = Ending("return", "dead", "payload", ("esker", "Error"), LAST)
EXPIRED = Ending("return", "dead", "^expired$", ("expired", "Expired"))
WORKER_KILLED = Ending("hold", "dead", "^max attempts exceeded$", ("crash", "Crash"), LAST)

STATES = {"done": None, "lost": None, "retried": "pending", "released": "pending", "dead": "dead"}


class Observer:
    """Reads what a worker has reported, and compares it with the endings so far."""

    def __init__(self, world: World, language: str) -> None:
        self.world = world
        self.is_rust = language == "rust"
        self.jobs: list[tuple[esker.JobHandle, Ending]] = []

    def enqueue(self, ending: Ending, **options: Any) -> esker.JobHandle:
        queue = "timeouts" if ending.action == "time_out" else "endings"
        job = self.world.enqueue(queue, OPTIONS | ending.options | options, action=ending.action)
        self.jobs.append((job, ending))
        return job

    def wait_for_start(self, job: esker.JobHandle) -> None:
        until(lambda: str(job.id) in self.world.read())

    def metrics(self) -> dict[str, float]:
        """Adds up each metric over all queues. An outcome's count has the name of its result."""
        lines = self.world.read("metrics") if self.is_rust else probe(self.world, "/metrics").splitlines()
        totals: dict[str, float] = defaultdict(float)
        for line in lines:
            if found := re.fullmatch(r'(esker_job\w+){queue="\w+"(?:,result="(\w+)")?} (.+)', line):
                totals[found[2] or found[1]] += float(found[3])
        return totals

    def results(self) -> dict[str, float]:
        return {name: count for name, count in self.metrics().items() if name in STATES}

    def logged_failures(self) -> list[tuple[int, str]]:
        pattern = r"(WARN|ERROR).*outcomes: .* job=(\d+)" if self.is_rust else r"^(WARN|ERROR)\w* job (\d+) of"
        found = re.findall(pattern, "\n".join(self.world.read("stderr")), re.MULTILINE)
        return sorted((int(job), "dead" if level == "ERROR" else "retried") for level, job in found)

    def compare(self) -> None:
        failed = [(job.id, ending.result, ending.causes[self.is_rust]) for job, ending in self.jobs if ending.causes]
        until(lambda: sum(self.results().values()) >= len(self.jobs))
        assert Counter(self.results()) == Counter(ending.result for _, ending in self.jobs)

        until(lambda: len(self.world.read("hooks")) >= len(failed))
        assert sorted(self.world.read("hooks")) == sorted(" ".join(map(str, failure)) for failure in failed)
        assert self.logged_failures() == sorted((job, result) for job, result, _ in failed)

        for job, ending in self.jobs:
            status = job.status()
            assert (status and status.state) == STATES[ending.result], ending
            error = status and status.last_error
            assert re.search(ending.error, error) if ending.error else error is None, (ending, error)


@pytest.mark.parametrize(
    ("world", "language"),
    [
        # The built packages have no Rust example, so `.ci/parts/packages` leaves out the cases named `rust_worker`.
        pytest.param("sqlite", "rust", id="sqlite-rust_worker"),
        ("sqlite", "python"),
        ("postgres", "node"),
        pytest.param("postgres", "rust", marks=pytest.mark.full_matrix),
        pytest.param("postgres", "python", marks=pytest.mark.full_matrix),
        pytest.param("sqlite", "node", marks=pytest.mark.full_matrix),
    ],
    indirect=["world"],
)
def test_cj_45_the_store_the_log_the_hooks_and_the_metrics_agree_on_each_ending(world: World, language: str) -> None:
    world.app.migrate()
    observer = Observer(world, language)
    table = "esker.jobs" if world.is_postgres else "esker_jobs"

    world.start(*COMMANDS[language])
    observer.wait_for_start(observer.enqueue(WORKER_KILLED))
    world.kill_processes()
    world.sql(f"UPDATE {table} SET claim_expires_at = claimed_at - 1")
    for name in ("stderr", "log"):
        (world.folder / name).unlink()

    job = observer.enqueue(EXPIRED)
    world.sql(f"UPDATE {table} SET expires_at = created_at WHERE id = {job.id}")
    worker = world.start(*COMMANDS[language])
    observer.compare()
    assert observer.metrics()["esker_job_seconds_count"] == 0

    job = observer.enqueue(UNDECODABLE, delay=HOUR)
    not_json = "'{'" if world.is_postgres else "x'7b'"
    world.sql(f"UPDATE {table} SET payload = {not_json} WHERE id = {job.id}")
    world.sql(f"UPDATE {table} SET run_at = created_at - {HOUR}, created_at = created_at - {HOUR} WHERE id = {job.id}")
    for ending in ENDINGS:
        observer.enqueue(ending)
        observer.compare()

    job = observer.enqueue(CANCELLED)
    observer.wait_for_start(job)
    job.cancel()
    observer.compare()

    # CJ-49: each job that has reached a handler has a duration and a wait. One has waited for an hour.
    runs = len(observer.jobs) - 2
    until(lambda: observer.metrics()["esker_job_seconds_count"] == runs)
    metrics = observer.metrics()
    assert metrics["esker_job_wait_seconds_count"] == runs
    assert metrics["esker_job_wait_seconds_sum"] // HOUR == 1
    assert 2 * 0.1 <= metrics["esker_job_seconds_sum"] < HOUR

    # A stop is no failure.
    hooks, logged = world.read("hooks"), observer.logged_failures()
    job = world.enqueue("endings", OPTIONS, action="hold")
    observer.wait_for_start(job)
    worker.terminate()
    assert worker.wait(MAX_WAIT) == 0
    assert (job.status().state, job.status().attempts) == ("pending", 0)
    assert (world.read("hooks"), observer.logged_failures()) == (hooks, logged)


def test_ci_21_doctor_and_the_metrics_show_a_job_that_no_worker_can_run(on_sqlite: World) -> None:
    world = on_sqlite
    job = world.enqueue("endings", OPTIONS, action="return", title="Dr")
    warning = f"job {job.id} in `endings` has waited .* for a worker that can run it: .*argument 'title'"

    def doctor() -> str:
        return world.run(PROGRAM, "--store", world.url, "doctor").stdout

    def age() -> int:
        found = re.search(r'oldest_ready_seconds{queue="endings"} (\d+)', probe(world, "/metrics"))
        return int(found[1]) if found else 0

    assert not re.search(warning, doctor())
    world.start(*COMMANDS["python"])
    until(lambda: re.search(warning, doctor()))
    # The job is offered again every two seconds at first.
    until(lambda: age() > 2)
    assert world.read("hooks") == []
