"""Idempotency keys in Python and on the command line. managing.test.mjs covers Node."""

import json
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import esker
import psycopg
import pytest
from esker.testing import Jobs

KEY = 'order "7" \\ é}'


def test_work_26_a_repeat_returns_the_first_job_and_its_result(world):
    runs = []

    @world.app.task(name="q", keep_done=3600, idempotency_ttl_s=timedelta(minutes=10), attempts_per_step=True)
    def charge(amount):
        runs.append(amount)
        return amount

    once = charge.using(idempotency_key=KEY)
    with Jobs(world.app, world.url) as jobs, world.connect() as connection:
        once.using(connection).enqueue(0)
        connection.rollback()
        first = once.using(connection).enqueue(1)
        connection.commit()
        jobs.run_ready()
        assert json.loads(world.esker("queue", "show", "q", first.id, "--json"))["idempotency_key"] == KEY
        assert int(world.esker("queue", "enqueue", "q", "{}", "--idempotency-key", KEY)) == first.id

        jobs.advance(599)
        assert once.enqueue(2).result() == 1
        assert once.using(connection).enqueue_many([{"amount": 3}]) == [first.id]
        repeats = world.app.queue(once.name).using(connection)
        same_keys = [{"idempotency_key": KEY, "idempotency_ttl_s": 600}] * 2
        assert repeats.enqueue_many([{"amount": 3}] * 2, options=same_keys) == [first.id] * 2
        connection.commit()

        jobs.advance(1)
        second, repeat = repeats.enqueue_many([{"amount": 4}, {"amount": 5}], options=same_keys)
        connection.commit()
        assert second == repeat
        jobs.run_ready()
    assert runs == [1, 4]


def test_work_26_concurrent_transactions_store_one_job(world):
    world.app.migrate()

    def request(_):
        with world.connect() as connection:
            job = world.app.queue("q", idempotency_key=KEY).using(connection).enqueue()
            connection.commit()
            return job.id

    with ThreadPoolExecutor(10) as pool:
        ids = set(pool.map(request, range(10)))
    [stored] = json.loads(world.esker("queue", "jobs", "q", "--json"))
    assert ids == {stored["id"]}


def test_work_26_clear_forgets_the_keys_of_its_queue(world):
    cleared, kept = (world.app.queue(name, idempotency_key=KEY) for name in ("cleared", "kept"))
    before = [cleared.enqueue().id, kept.enqueue().id]
    world.app._channel().ask("clear", {"queue": "cleared"})
    assert cleared.enqueue().id not in before
    assert kept.enqueue().id in before


def test_work_26_a_task_refuses_a_constant_key(on_sqlite):
    for define in (on_sqlite.app.task, on_sqlite.app.workflow):
        with pytest.raises(TypeError, match="constant idempotency_key.*`using`"):
            define(idempotency_key=KEY)


def test_cj_32_sql_refuses_an_idempotency_key_that_cannot_work(world):
    world.app.migrate()
    with world.connect() as connection:
        for options, reason in [
            ({"idempotency_key": ""}, "blank"),
            ({"idempotency_key": "x" * 2049}, "2048"),
            ({"idempotency_key": KEY, "idempotency_ttl_s": 0}, "positive"),
            ({"idempotency_key": KEY, "unique_key": "other"}, "both"),
        ]:
            with pytest.raises((sqlite3.IntegrityError, psycopg.errors.InvalidParameterValue), match=reason):
                world.app.queue("q", **options).using(connection).enqueue()
            connection.rollback()


def test_cj_32_a_child_cannot_have_an_idempotency_key(on_sqlite):
    @on_sqlite.app.task
    def parent():
        esker.job().spawn("children", on_sqlite.app.queue("child", idempotency_key=KEY), [{}])

    with Jobs(on_sqlite.app, on_sqlite.url) as jobs:
        job = parent.enqueue()
        jobs.run_ready()
        assert "must not have an idempotency key" in job.status().last_error
