"""Consumers and outboxes in real workers."""

import json
import os
import signal
import sys
from collections import defaultdict

import aiosqlite
import esker
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, until
from esker.testing import Jobs

BLOCKING = "blocking@events"


def work(world, language, queues=BLOCKING, **variables):
    world.app.migrate()
    world.sql("CREATE TABLE IF NOT EXISTS projected (event INTEGER, is_bytes INTEGER)")
    script = [sys.executable, APPS / "consumers.py"] if language == "python" else ["node", APPS / "consumers.mjs"]
    return world.start(*script, QUEUES=queues, **variables)


def entries(world, name, count):
    until(lambda: len(world.read(name)) >= count)
    return [json.loads(line) for line in world.read(name)][:count]


def wait_for_offset(world, offset, consumer="blocking"):
    until(lambda: world.app.saved_offset("events", consumer) == offset)


def projected(world):
    return [event for (event,) in world.sql("SELECT event FROM projected ORDER BY event")]


def test_cs_27_a_consumer_stops_at_a_gap_and_then_gets_its_batches_in_order(world, language):
    world.app.publish_many("events", range(4))
    for payload in ["{", "[" * 100_000]:
        world.esker("stream", "publish", "events", payload)
    world.app.save_offset("events", "blocking", 1)
    world.app.trim("events", 2)

    work(world, language)
    [[consumer, _, offset, *_]] = entries(world, "failures", 1)
    assert (consumer, offset, world.read("batches")) == ("blocking", 2, [])

    assert world.app.skip("events", "blocking", 2)
    wait_for_offset(world, 6)
    assert entries(world, "batches", 2) == [["worker", [3, 4, 5]], ["worker", [6]]]
    assert world.sql("SELECT * FROM projected ORDER BY event") == [(3, 0), (4, 0), (5, 1), (6, 1)]
    assert entries(world, "runs", 2) == [BLOCKING] * 2


def test_work_60_a_consumer_that_crashes_hurts_no_job(on_sqlite, language):
    on_sqlite.enqueue("lasts")
    work(on_sqlite, language, "lasts shared@events")
    assert entries(on_sqlite, "jobs", 1) == ["begins"]

    on_sqlite.app.publish("events", "crashes")
    assert [failure[0] for failure in entries(on_sqlite, "failures", 2)] == ["shared", "shared"]
    on_sqlite.touch("job-goes-on")
    assert entries(on_sqlite, "jobs", 2) == ["begins", "ends"]


def test_work_60_consumers_have_their_own_processes_and_do_not_wait_for_the_slots_of_jobs(on_sqlite, language):
    sharing = ["shared", "second_shared"] + ["threaded"] * (language == "python")
    consumers = ["blocking", "second_blocking", *sharing]
    work(on_sqlite, language, " ".join(["occupies", "lasts", *(f"{consumer}@events" for consumer in consumers)]))
    on_sqlite.enqueue("occupies")
    assert entries(on_sqlite, "jobs", 1) == ["occupies"]
    on_sqlite.enqueue("lasts")
    entries(on_sqlite, "jobs", 2)

    on_sqlite.app.publish("events", "first")
    for consumer in consumers:
        wait_for_offset(on_sqlite, 1, consumer)

    by_process = defaultdict(set)
    for queue, process in map(json.loads, on_sqlite.read("processes")):
        by_process[process].add(queue.removesuffix("@events"))
    expected = [["blocking"], ["lasts"], ["occupies"], ["second_blocking"], sorted(sharing)]
    assert sorted(map(sorted, by_process.values())) == expected


def test_work_60_a_consumer_runs_in_the_process_of_a_node_server(on_sqlite):
    on_sqlite.app.publish("events", "first")
    server = work(on_sqlite, "node", "shared@events", IN_PROCESS="1")
    wait_for_offset(on_sqlite, 1, "shared")
    assert entries(on_sqlite, "processes", 1) == [["shared@events", server.pid]]


def test_work_62_node_refuses_a_save_that_would_commit_by_itself(on_postgres):
    on_postgres.app.publish("events", "first")
    work(on_postgres, "node", "mistaken@events")
    assert entries(on_postgres, "jobs", 1) == [["TypeError", "Fail"]]
    assert on_postgres.app.saved_offset("events", "mistaken") == 0


def test_work_62_the_save_of_a_paused_replica_is_refused(world, language):
    world.app.publish_many("events", ["waits", "second"])
    work(world, language, NAME="paused")
    entries(world, "batches", 1)

    # Its handler does not hear that the lock is lost.
    [supervisor] = [id for id, command in world.processes().items() if command[:2] == [PROGRAM, "worker"]]
    os.kill(supervisor, signal.SIGSTOP)
    world.touch("active-goes-on")
    work(world, language, NAME="active")
    wait_for_offset(world, 2)

    world.touch("paused-goes-on")
    assert entries(world, "ends", 2) == ["active", "paused"]
    assert projected(world) == [1, 2]


def test_work_62_a_batch_does_not_undo_a_seek_and_a_stop_hands_over(world, language):
    world.app.publish("events", "first")
    first = work(world, language, NAME="first")
    wait_for_offset(world, 1)
    world.app.publish("events", "waits")
    entries(world, "batches", 2)

    world.sql("DELETE FROM projected")
    world.app.seek("events", "blocking", 0)
    world.touch("first-goes-on")
    wait_for_offset(world, 2)
    assert projected(world) == [1, 2]
    assert world.read("failures") == []

    work(world, language, NAME="second")
    first.terminate()
    assert first.wait(MAX_WAIT) == 0
    world.app.publish("events", "last")
    assert entries(world, "batches", 4)[2:] == [["first", [1, 2]], ["second", [3]]]


@pytest.mark.parametrize(
    ("consumer", "payload", "cause", "error"),
    [
        ("blocking", "fails", "handler", "on purpose"),
        ("blocking", "crashes", "crash", "the worker's process ended"),
        ("blocking", "hangs", "timeout", "timed out"),
        ("shared", "hangs", "timeout", "timed out"),
    ],
)
def test_work_61_a_failure_reaches_the_hooks_and_doctor_and_is_skipped(
    on_sqlite, language, consumer, payload, cause, error
):
    world, queue = on_sqlite, f"{consumer}@events"
    world.app.publish_many("events", ["first", payload, "last"])
    work(world, language, queue, TIMEOUT="2" if cause == "timeout" else "600")

    # On a busy machine, the first event can time out too.
    def failures_at(offset):
        return [failure for failure in map(json.loads, world.read("failures")) if failure[2] == offset]

    until(lambda: failures_at(2))
    for offset in (1, 2):
        assert failures_at(offset)[0] == [consumer, queue, offset, 1, cause, cause == "handler"]
    log = "\n".join(world.read("stderr"))
    assert f"the consumer {queue} has failed at events 1 to 3, in attempt 1" in log
    doctor = world.run(PROGRAM, "--store", world.url, "doctor").stdout
    assert "fails at event 2" in doctor and f"skip events {consumer} 2" in doctor
    assert error in doctor

    world.esker("stream", "skip", "events", consumer, 2)
    wait_for_offset(world, 3, consumer)
    assert projected(world) == ([1, 3] if consumer == "blocking" else [])


def test_work_61_the_next_crash_does_not_end_a_slow_hook(on_sqlite):
    on_sqlite.app.publish_many("events", ["crashes"])
    work(on_sqlite, "python", "blocking@events", TIMEOUT="600", HOOK_SECONDS="3")
    assert entries(on_sqlite, "failures", 1) == [["blocking", "blocking@events", 1, 1, "crash", False]]


def test_co_03_a_worker_delivers_an_outbox_in_order(world, language):
    world.app.migrate()
    deliver = world.app.outbox("webhooks")(lambda name: None)
    with world.connect() as connection:
        deliver.using(connection, serial_key="a").enqueue("a1")
        deliver.using(connection, serial_key="a").enqueue_many([{"name": "a2"}])
        connection.commit()
    deliver.using(serial_key="a").enqueue("a3")

    work(world, language, "webhooks")
    assert entries(world, "jobs", 4) == [["a1", 5], ["a1", 5], ["a2", 5], ["a3", 5]]
    if world.is_postgres:
        world.sql("""SELECT esker.enqueue_delivery('webhooks', '{"name":"sql"}')""")
    else:
        world.sql("""INSERT INTO esker_enqueue_delivery (outbox, payload) VALUES ('webhooks', '{"name":"sql"}')""")
    assert entries(world, "jobs", 5)[4] == ["sql", 5]


def test_work_60_a_test_runs_a_consumer_and_learns_what_it_does_wrong(on_sqlite):
    app, errors = on_sqlite.app, []
    app.on_error(lambda failure: errors.append((failure.consumer, failure.message)))
    app.consumer("events", "forgets")(lambda batch: None)
    app.consumer("events", "steps")(lambda batch: esker.job().step("charge", lambda: 1))
    app.consumer("events", "saves")(lambda batch: batch.save())

    with pytest.raises(ValueError, match="two functions"):
        app.consumer("events", "saves")(print)
    with pytest.raises(TypeError, match="no option 'max_attempts'"):
        app.consumer("events", "other", max_attempts=3)(print)

    with Jobs(app) as jobs:
        app.publish("events", "first")
        assert jobs.run_ready() == 3
        assert app.saved_offset("events", "saves") == 1
    assert [consumer for consumer, _ in errors] == ["forgets", "steps"]
    assert "its batch is not saved" in errors[0][1] and "cannot use the calls of a job" in errors[1][1]


def test_work_60_a_consumer_can_hold_a_lock_and_ask_for_a_result(on_sqlite):
    app, seen, failures = on_sqlite.app, [], []
    app.on_error(failures.append)
    task = app.task(name="task")(lambda: 7)

    @app.consumer("events", "locks")
    def locks(batch):
        with app.lock("stock") as lock:
            seen.append((lock.fence, task.job(batch[0].payload).result(0)))
        batch.save()

    with Jobs(app) as jobs:
        app.publish("events", task.enqueue().id)
        assert (jobs.run_ready(), seen, failures) == (2, [(1, 7)], [])
        assert app.saved_offset("events", "locks") == 1


def test_work_61_a_failed_batch_is_logged_and_reported_with_its_consumer_and_its_first_offset(on_sqlite, caplog):
    app, failures = on_sqlite.app, []
    app.on_error(failures.append)
    app.consumer("events", "counter")(lambda batch: 1 / 0)
    task = app.task(name="job", max_attempts=1)(lambda: 1 / 0)

    with Jobs(app) as jobs:
        app.publish_many("events", [1, 2, 3])
        app.save_offset("events", "counter", 1)
        task.enqueue()
        jobs.run_ready()

    fields = [(each.consumer, each.queue, each.job_id, each.max_attempts, each.dead) for each in failures]
    assert fields == [(None, "job", 1, 1, True), *[("counter", "counter@events", 2, 0, False)] * 2]
    assert [(record.levelname, record.message, record.exc_info[0]) for record in caplog.records[1:]] == [
        ("WARNING", f"the consumer counter@events has failed at {events}, in attempt {attempt}", ZeroDivisionError)
        for events, attempt in [("events 2 to 3", 1), ("event 2", 2)]
    ]


def test_work_62_a_save_by_itself_fails_if_the_consumer_has_moved(on_sqlite):
    app, saves = on_sqlite.app, []

    @app.consumer("events", "sync")
    def synchronous(batch):
        if batch.saved_offset == 0:
            app.seek("events", "sync", 1, new=True)
        batch.save()
        saves.append(("sync", batch.saved_offset))

    @app.consumer("events", "async")
    async def asynchronous(batch):
        if batch.saved_offset == 0:
            await app.aseek("events", "async", 1, new=True)
        await batch.asave()
        saves.append(("async", batch.saved_offset))

    with Jobs(app) as jobs:
        app.publish_many("events", [1, 2])
        jobs.run_ready()
    assert saves == [("sync", 1), ("async", 1)]


def test_work_62_an_asynchronous_save_commits_with_its_connection(on_sqlite):
    app, offsets = on_sqlite.app, []

    @app.consumer("events", "counter")
    async def count(batch):
        async with aiosqlite.connect(on_sqlite.url, timeout=60) as connection:
            for end in (connection.rollback, connection.commit):
                await batch.asave(connection)
                await end()
                offsets.append(await app.asaved_offset("events", "counter"))

    with Jobs(app, on_sqlite.url) as jobs:
        app.publish_many("events", [1, 2])
        jobs.run_ready()
    assert offsets == [0, 2]


def test_cs_28_a_deploy_rebuilds_a_projection_and_a_command_rolls_it_back(world, language):
    world.app.publish_many("events", ["a", "waits"])
    work(world, language, NAME="old")
    assert entries(world, "batches", 1) == [["old", [1, 2]]]

    world.touch("new-goes-on")
    work(world, language, NAME="new", VERSION="2")
    until(lambda: "version 2" in world.esker("stream", "offsets", "events"))
    world.touch("old-goes-on")
    wait_for_offset(world, 2)
    assert (entries(world, "batches", 2)[1], projected(world)) == (["new", [1, 2]], [1, 2])
    until(lambda: any("shut out" in line for line in world.read("stderr")))

    world.esker("stream", "pause", "events", "blocking")
    world.esker("stream", "set-version", "events", "blocking", "1")
    assert world.esker("stream", "offsets", "events").split()[3:] == ["blocking", "0", "2", "paused"]
    world.esker("stream", "resume", "events", "blocking")
    assert entries(world, "batches", 3)[2] == ["old", [1, 2]]


def test_cs_30_a_consumer_starts_at_the_newest_event_and_can_be_paused(world):
    app, seen = world.app, []

    @app.consumer("events", "mails", start="newest")
    def mails(batch):
        seen.extend(event.payload for event in batch)
        batch.save()

    with Jobs(app, world.url) as jobs:
        with pytest.raises(esker.Error, match="has no consumer"):
            app.pause_consumer("events", "mails")
        app.publish("events", "old")
        jobs.run_ready()
        app.pause_consumer("events", "mails")
        app.publish("events", "new")
        assert jobs.run_ready() == 0
        app.resume_consumer("events", "mails")
        assert (jobs.run_ready(), seen) == (1, ["new"])
