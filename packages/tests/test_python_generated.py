"""Generated workflows end as an undisturbed run would, through suspensions, retries and kills.

A program is a list of statements: a `step` that may fail, plain `io`, a `wait`, a `race` of two waits, a `loop`, a
`try` with its handler, and `both` of two concurrent blocks. A statement's place in the program is its name.

Replay is strict, so a job dies if a change is reported.
"""

import os
import random
import sys

import pytest
from conftest import APPS, MAX_WAIT, until

IS_THOROUGH = bool(os.environ.get("ESKER_TEST_THOROUGH"))
ROUNDS = 10 if IS_THOROUGH else 1
PROGRAMS = 6 if IS_THOROUGH else 3
QUEUES = ("on_loop", "in_process", "in_thread")


def generate(rng, depth, may_fail=False):
    def statement():
        match rng.choice(["step", "step", "io", "wait", "race"] + (["loop", "try", "try", "both"] if depth else [])):
            case "step":
                return ["step", may_fail and rng.random() < 0.6]
            case "race":
                return ["race", rng.random() < 0.5]
            case "loop":
                return ["loop", 2, generate(rng, depth - 1, may_fail)]
            case "try":
                return ["try", generate(rng, depth - 1, True), generate(rng, depth - 1, may_fail)]
            case "both":
                return ["both", generate(rng, depth - 1), generate(rng, depth - 1)]
            case kind:
                return [kind]

    return [statement() for _ in range(rng.randint(2, 3))]


class Undisturbed:
    """Runs a program once, without Esker."""

    def __init__(self, program):
        self.effects = []
        self.io = []
        self.waits = []
        self.result = self.block(program, "")

    def block(self, statements, place):
        return [self.run(statement, f"{place}.{index}") for index, statement in enumerate(statements)]

    def run(self, statement, place):
        match statement:
            case ["step", fails]:
                self.effects.append(place)
                if fails:
                    raise RuntimeError(place)
                return place
            case ["io"]:
                return self.io.append(place)
            case ["wait"]:
                self.waits.append(place)
                return place
            case ["race", _]:
                return "winner"
            case ["loop", count, body]:
                return [self.block(body, f"{place}.{turn}") for turn in range(count)]
            case ["try", body, handler]:
                try:
                    return self.block(body, f"{place}.try")
                except RuntimeError as error:
                    return [str(error), self.block(handler, f"{place}.except")]
            case ["both", left, right]:
                return [self.block(left, f"{place}.left"), self.block(right, f"{place}.right")]


def effects_of(world, id):
    return [line.split()[1] for line in world.read("effects") if line.startswith(f"{id} ")]


def signal_until_ended(world, jobs):
    signalled = set()
    live = set(jobs)

    def have_ended():
        states = {id: jobs[id].status().state for id in live}
        for line in world.read("waits"):
            id, name = line.split()
            # Waiting until the job is suspended makes each signal cause a replay.
            if states.get(int(id)) == "pending" and line not in signalled:
                signalled.add(line)
                jobs[int(id)].signal(name, name)
        live.difference_update(id for id, state in states.items() if state in ("done", "dead"))
        return not live

    until(have_ended)


@pytest.mark.parametrize("seed", range(1, ROUNDS + 1))
def test_work_14_generated_workflows_end_as_an_undisturbed_run_would(request, seed):
    world = request.getfixturevalue("on_postgres" if seed % 2 else "on_sqlite")
    rng = random.Random(seed)
    world.start(sys.executable, APPS / "generated.py")
    for kills in (False, True):
        jobs, expected = {}, {}
        for _ in range(1 if kills else PROGRAMS):
            program = [*generate(rng, 2), ["try", [["step", False]], []], ["step", False], ["io"]]
            run = Undisturbed(program)
            for queue in QUEUES:
                places = run.effects + run.io
                faults = {place: rng.choice(["retry", "snooze"]) for place in places if rng.random() < 0.3}
                if kills:
                    faults[rng.choice(places)] = "kill"
                else:
                    faults[run.effects[-2]] = "fatal"
                job = world.enqueue(queue, {"max_attempts": 100, "backoff_base_s": 1}, program=program, faults=faults)
                jobs[job.id] = job
                expected[job.id] = (queue, program, run)
                for early in run.waits[1::2]:
                    job.signal(early, early)
        signal_until_ended(world, jobs)
        if not kills:
            assert all("fatal" in job.status().last_error for job in jobs.values())
            for queue in QUEUES:
                world.esker("queue", "redrive", queue, "--all", "--force")
            signal_until_ended(world, jobs)
        for id, (queue, program, run) in expected.items():
            assert jobs[id].result(0) == run.result, (queue, program)
            effects = effects_of(world, id)
            # The death of a shared process can come between the work of another step and its saving.
            if kills and queue != "in_process":
                effects = set(effects)
            assert sorted(effects) == sorted(run.effects), (queue, program)
    assert {line.split()[1] for line in world.read("faults")} == {"retry", "snooze", "kill", "fatal"}


# An asynchronous handler gets ten seconds to reach its saved steps.
@pytest.mark.parametrize("queue", ["in_thread", pytest.param("on_loop", marks=pytest.mark.full_matrix)])
def test_work_25_generated_workflows_repeat_no_effect_after_a_change(on_sqlite, queue):
    world = on_sqlite
    rng = random.Random(0)
    world.start(sys.executable, APPS / "generated.py")

    jobs, runs = {}, {}
    for change in ["rename", "insert"] * ROUNDS * 2:
        program = [["step", False], *generate(rng, 2), ["io"]]
        run = Undisturbed(program)
        faults = {run.io[-1]: "deploy", "change": f"{change} {rng.choice(run.effects)}"}
        job = world.enqueue(queue, program=program, faults=faults)
        jobs[job.id] = job
        runs[job.id] = run
    signal_until_ended(world, jobs)

    for id, job in jobs.items():
        assert "the workflow has changed" in job.status().last_error
        (world.folder / f"deployed {id}").unlink()
    world.esker("queue", "redrive", queue, "--all")
    for id, job in jobs.items():
        assert job.result(MAX_WAIT) == runs[id].result
        assert sorted(effects_of(world, id)) == sorted(runs[id].effects)
