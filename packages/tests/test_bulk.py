"""Enqueueing many jobs at once, in SQL and through the protocol."""

import asyncio
import json
import sqlite3
from contextlib import nullcontext

import asyncpg
import esker
import psycopg
import pytest
from conftest import MAX_WAIT

REFUSALS = (esker.Error, sqlite3.IntegrityError, psycopg.errors.InvalidParameterValue)
OPTIONS = [
    {},
    {"priority": 7, "max_attempts": 1, "expires_after": 0.5, "attempts_per_step": True},
    {"visibility_timeout_s": 9, "backoff_base_s": 2, "dead_letter_retention_s": 60},
    {"unique_key": "a"},
    {"unique_key": "a"},
    {"unique_key": "b"},
    {"unique_key": "b", "on_repeat": "replace"},
    {"unique_key": "a", "on_repeat": "postpone", "run_at": 5_000_000_000},
    *[{"serial_key": "s", "serial_limit": 2}] * 3,
    *[{"tenant": "t", "tenant_limit": 1}] * 2,
]


@pytest.fixture(params=["sql", "protocol"])
def connection(request, world):
    """A connection that commits each statement, or none."""
    world.app.migrate()
    with world.connect() if request.param == "sql" else nullcontext() as connection:
        if connection and world.is_postgres:
            connection.autocommit = True
        elif connection:
            connection.isolation_level = None
        yield connection


def stored(world, ids):
    """The row of each job, or None if it is gone."""
    table = "esker.jobs" if world.is_postgres else "esker_jobs"
    rows = world.sql(
        "SELECT id, payload, state, priority, run_at, expires_at, max_attempts, visibility_timeout_s, "
        f"backoff_base_s, dead_letter_retention_s, options FROM {table}"
    )
    by_id = {row[0]: row[1:] for row in rows}
    return [by_id.get(id) for id in ids]


@pytest.mark.parametrize("has_own_options", [False, True])
def test_cj_25_a_batch_equals_single_enqueues(world, connection, has_own_options):
    shared = {"run_at": 4_000_000_000, "priority": 2}
    calls = [{"number": 10**30 + number, "text": '50% é ? \\ " \0'} for number in range(len(OPTIONS))]
    options = OPTIONS if has_own_options else [{}] * len(calls)
    single = world.app.queue("single", **shared).using(connection)
    jobs = [single.using(**own).enqueue(**call) for call, own in zip(calls, options, strict=True)]
    expected = stored(world, [job.id for job in jobs])
    # Both queues share their serial keys and tenants.
    for job in jobs:
        job.cancel()
    bulk = world.app.queue("bulk", **shared).using(connection)
    ids = bulk.enqueue_many(iter(calls), options=options if has_own_options else None)
    assert stored(world, ids) == expected
    assert json.loads(stored(world, ids)[-1][0]) == calls[-1]
    assert bulk.enqueue_many([]) == []


def test_cj_25_a_batch_with_a_mistake_stores_nothing(world, connection):
    task = world.app.task(name="q")(lambda number: None).using(connection)
    calls = [{"number": 1}, {"number": 2}]
    for options, reason in [
        ([{}], "one entry for each"),
        ([{}] * 3, "one entry for each"),
        ([{}, {"max_attempts": 0}], "max_attempts"),
        ([{}, {"unique_key": " "}], "blank"),
        ([{}, {"tenant": "t"}], "together"),
    ]:
        with pytest.raises(REFUSALS, match=reason):
            task.enqueue_many(calls, options=options)
    with pytest.raises(TypeError, match="number"):
        task.enqueue_many([*calls, {}])
    assert json.loads(world.esker("queue", "list", "--json")) == []


def test_cj_25_sql_refuses_a_missing_payload_and_an_unknown_option(world):
    world.app.migrate()
    for payloads, options, reason in [('"a",null', "{}", "payload"), ('"a"', '{"dealy":1}', "option")]:
        with pytest.raises(REFUSALS, match=reason):
            world.sql(
                f"SELECT esker.enqueue_jobs('q', '{{{payloads}}}'::text[], '{options}')"
                if world.is_postgres
                else f"INSERT INTO esker_enqueue_jobs (queue, payloads, options) VALUES ('q', '[{payloads}]', '{options}')"
            )


@pytest.mark.parametrize("key", ["unique_key", "idempotency_key"])
def test_cj_25_sql_refuses_one_key_for_several_jobs_but_not_for_one(world, key):
    def enqueue(payloads):
        options = json.dumps({key: "k"})
        world.sql(
            f"SELECT esker.enqueue_jobs('q', '{{{payloads}}}'::text[], '{options}')"
            if world.is_postgres
            else f"INSERT INTO esker_enqueue_jobs (queue, payloads, options) VALUES ('q', '[{payloads}]', '{options}')"
        )

    world.app.migrate()
    with pytest.raises(REFUSALS, match="only one would remain"):
        enqueue('"1","2"')
    enqueue('"1"')
    assert len(world.app.queue("q").jobs("ready")) == 1


def test_cj_25_a_batch_commits_with_its_transaction_and_reaches_a_worker(world):
    world.work("python")
    assert world.enqueue("add", a=0, b=0).result(MAX_WAIT) == 0
    with world.connect() as connection:
        add = world.app.queue("add").using(connection)
        undone = add.enqueue_many([{"a": 1, "b": 1}])
        connection.rollback()
        assert stored(world, undone) == [None]
        ids = add.enqueue_many({"a": number, "b": 1} for number in range(3))
        connection.commit()
    assert [add.job(id).result(MAX_WAIT) for id in ids] == [1, 2, 3]


def test_cj_25_asynchronous_code_enqueues_a_batch(on_postgres):
    on_postgres.app.migrate()
    task = on_postgres.app.queue("q")

    async def enqueue():
        connection = await asyncpg.connect(on_postgres.url)
        assert await task.using(connection).aenqueue_many([{}, {}]) == [1, 2]
        await connection.close()
        assert await task.aenqueue_many([{}]) == [3]

    asyncio.run(enqueue())
