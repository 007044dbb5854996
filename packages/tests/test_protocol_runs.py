"""Workflows and reports of failures in the protocol. The test is the process of `esker worker --parent`."""

import json
import socket
import subprocess

import esker
import pytest
from conftest import MAX_WAIT, PROGRAM


class Parent:
    def __init__(self, world, *flags, **queue):
        self.socket, theirs = socket.socketpair()
        self.socket.settimeout(MAX_WAIT)
        command = [PROGRAM, "worker", "--store", world.url, "--parent", *flags]
        with theirs:
            self.worker = subprocess.Popen(command, stdin=theirs, stdout=theirs, env=world.environment)
        world.workers.append(self.worker)
        self.lines, self.tag, self.seen, self.call = self.socket.makefile(), "r1", 0, 0
        self.send("hello", version=1, capacity=1, failures=True, queues=[{"name": "q", **queue}])
        self.lines.readline()

    def send(self, kind, **body):
        self.socket.sendall(f"{self.tag} {json.dumps({kind: body})}\n".encode())

    def read(self, *kinds):
        self.tag, text = self.lines.readline().split(" ", 1)
        [(kind, body)] = json.loads(text).items()
        assert kind in kinds, text
        self.seen = self.seen + 1 if kind in ("run", "answer") else 0
        return body

    def ask(self, kind, **body):
        self.send(kind, call=self.call, **body)
        self.send("idle", seen=self.seen)
        return self.read("run", "answer", "cancel")

    def step(self, name, *, failures=0, **options):
        """Returns the numbers of the attempts that ran, and the answer."""
        self.call += 1
        attempts, message = [], self.ask("step", name=name, **{"backoff_base_s": 0} | options)
        while "attempt" in message:
            attempts.append(message["attempt"])
            fails = len(attempts) <= failures
            message = self.ask("step_failed", error=len(attempts)) if fails else self.ask("save", value=name)
        message.pop("call", None)
        return attempts, message

    def failure(self):
        failure = self.read("failed")
        self.send("done")
        return failure


def test_work_13_a_redrive_retries_the_fatal_step_and_no_handled_one(world):
    job = world.enqueue("q")
    parent = Parent(world, workflow=True)
    parent.read("job")
    assert parent.step("card", failures=9) == ([1, 2, 3], {"error": 3})
    assert parent.step("wallet", failures=2) == ([1, 2, 3], {"value": "wallet"})
    assert parent.step("ship", failures=9, max_attempts=2) == ([1, 2], {"error": 2})
    assert parent.step("apologise") == ([1], {"value": "apologise"})
    # Without a redrive, a replay gets the same errors. After one, it keeps the step's new outcome.
    for is_redriven, failures, expected in [
        (False, 0, ([], {"error": 2})),
        (True, 9, ([1, 2], {"error": 2})),
        (False, 0, ([], {"error": 2})),
        (True, 1, ([1, 2], {"value": "ship"})),
        (False, 9, ([], {"value": "ship"})),
    ]:
        if is_redriven:
            parent.send("fail", error="no", step="ship")
            assert parent.failure()["state"] == "dead"
            world.esker("queue", "redrive", "q", job.id)
        else:
            parent.send("release")
        parent.read("job")
        assert parent.step("card") == ([], {"error": 3})
        assert parent.step("wallet") == ([], {"value": "wallet"})
        assert parent.step("ship", failures=failures, max_attempts=2) == expected
    assert parent.ask("saved", name="wallet")["value"] == "wallet"
    assert "value" not in parent.ask("saved", name="card")

    parent.send("fail", error="no")
    parent.failure()
    world.esker("queue", "redrive", "q", job.id, "--from", "card")
    parent.read("job")
    assert parent.step("card", failures=1, backoff_base_s=3600) == ([1], {"reason": "sleep"})


def test_work_13_a_redrive_retries_a_step_whose_error_was_replaced_by_another(on_sqlite):
    job = on_sqlite.enqueue("q", {"max_attempts": 2})
    parent = Parent(on_sqlite, workflow=True)
    for attempts, state, command in [([1, 2], "retrying", "run-now"), ([], "dead", "redrive")]:
        parent.read("job")
        assert parent.step("ship", failures=9) == (attempts, {"error": 2})
        parent.send("retry", error="another error", delay=3600)
        assert parent.failure()["state"] == state
        on_sqlite.esker("queue", command, "q", job.id)
    parent.read("job")
    assert parent.step("ship") == ([1], {"value": "ship"})


def test_cj_63_the_reason_for_a_result_that_cannot_be_sent_is_kept(on_sqlite):
    job = on_sqlite.enqueue("q")
    parent = Parent(on_sqlite)
    parent.read("job")
    parent.send("done", result_error="not JSON")
    with pytest.raises(esker.Error, match="not JSON"):
        job.result(MAX_WAIT)
    assert job.status().state == "done"


def test_work_17_a_run_in_the_parent_keeps_its_slot_after_its_timeout(on_sqlite):
    on_sqlite.enqueue("q", {"max_attempts": 1})
    parent = Parent(on_sqlite, "--grace=0")
    parent.read("job")
    run = parent.tag
    parent.send("timeout", seconds=0)
    assert parent.read("cancel") == {"reason": "timeout"}
    assert parent.failure().items() >= {"state": "dead", "cause": "timeout", "run": run}.items()
    waiting = on_sqlite.enqueue("q")
    on_sqlite.esker("queue", "list")
    assert waiting.status().state == "pending"
    parent.tag = run
    parent.send("release")
    assert parent.read("job")["id"] == waiting.id


def test_work_23_the_worker_ends_with_its_parent_and_gives_its_job_back(on_sqlite):
    job = on_sqlite.enqueue("q")
    parent = Parent(on_sqlite)
    parent.read("job")
    parent.socket.shutdown(socket.SHUT_RDWR)
    assert parent.worker.wait(MAX_WAIT) == 0
    assert job.status().state == "pending"
    assert Parent(on_sqlite, blocking=True).worker.wait(MAX_WAIT) == 1
