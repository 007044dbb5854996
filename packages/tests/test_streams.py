"""Subscriptions, batches and the other calls for streams."""

import asyncio
import gc
import json
import os
import signal
import socket
import sqlite3
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from itertools import islice

import aiosqlite
import asyncpg
import esker
import psycopg
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, until

REFUSALS = (esker.Error, sqlite3.IntegrityError, psycopg.errors.InvalidParameterValue)


def offsets(events, count=None):
    return [event.offset for event in islice(events, count)]


def publish_bytes(world, stream, payload):
    with world.connect() as connection:
        if world.is_postgres:
            connection.execute("SELECT esker.publish_event(%s, %s)", (stream, payload))
        else:
            connection.execute("INSERT INTO esker_publish_event (stream, payload) VALUES (?, ?)", (stream, payload))
        connection.commit()


@contextmanager
def conversation(world):
    """Yields a function that sends requests by their numbers, and one that returns the next tag and value or error."""
    ours, theirs = socket.socketpair()
    ours.settimeout(MAX_WAIT)
    with theirs:
        command = [PROGRAM, "connect", "--store", world.url]
        world.workers.append(subprocess.Popen(command, stdin=theirs, stdout=theirs, env=world.environment))

    def send(numbers, kind, **body):
        ours.sendall("".join(f"r{number} {json.dumps({kind: body})}\n" for number in numbers).encode())

    def receive():
        tag, answer = answers.readline().split(" ", 1)
        [(kind, body)] = json.loads(answer).items()
        return tag, body["value"] if kind == "ok" else body["text"]

    with ours, ours.makefile() as answers:
        yield send, receive


def test_work_50_the_package_for_node(world):
    done = world.run("node", "--test", APPS / "streams.test.mjs")
    assert done.returncode == 0, done.stdout + done.stderr


def test_work_50_a_subscription_starts_after_the_later_offset_and_follows(world):
    app = world.app
    app.publish_many("s", range(600))
    app.save_offset("s", "c", 5)
    for consumer, after, first in [(None, 0, 1), ("c", 4, 6), ("c", 7, 8), ("new", 0, 1)]:
        assert next(app.subscribe("s", consumer, after=after)).offset == first

    with app.subscribe("s", "c") as events:
        assert offsets(events, 595) == list(range(6, 601))
        with pytest.raises(TimeoutError):
            events.receive(0.01)
        publish_bytes(world, "s", b"[1]")
        assert events.receive(MAX_WAIT).payload == [1]
    assert (events.receive(), list(events), offsets(app.read("s", "c"), 1)) == (None, [], [6])

    with pytest.raises(esker.Error, match="invalid"):
        next(app.subscribe(" "))


def test_work_50_asynchronous_readers_start_after_the_later_offset_and_save_nothing(on_sqlite):
    app = on_sqlite.app
    app.publish_many("s", range(9))
    app.save_offset("s", "c", 5)

    async def main():
        for consumer, after, first in [(None, 0, 1), ("c", 4, 6), ("c", 7, 8)]:
            assert offsets(await app.aread("s", consumer, after=after, limit=1)) == [first]
            async with app.asubscribe("s", consumer, after=after) as events:
                assert (await anext(events)).offset == first
            # The rest of the batch is dropped.
            assert await anext(events, "closed") == "closed"

    asyncio.run(asyncio.wait_for(main(), MAX_WAIT))
    assert app.saved_offset("s", "c") == 5


def test_work_50_closing_drops_the_rest_of_a_batch(on_sqlite):
    on_sqlite.app.publish_many("s", [1, 2])
    with on_sqlite.app.subscribe("s") as events:
        next(events)
    assert list(events) == []


def test_work_50_closing_ends_a_wait_in_another_thread_and_dropping_ends_the_request(on_sqlite):
    app = on_sqlite.app
    app.publish("s", 1)
    requests = app._channel().receivers
    events = app.subscribe("s", after=1)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(list, events)
        until(lambda: requests)
        events.close()
        assert waiting.result(MAX_WAIT) == []

    for _ in app.subscribe("s"):
        assert len(requests) == 1
        break
    gc.collect()
    assert not requests


def test_work_51_asynchronous_readers_need_no_threads_and_can_be_cancelled(world):
    app = world.app
    app.publish("s", "first")
    threads = threading.active_count()

    async def follow():
        async with app.asubscribe("s") as events:
            await anext(events)
            with pytest.raises(TimeoutError):
                await events.receive(0.001)
            await ready.wait()
            return await anext(events)

    async def listen():
        async with app.alisten("news") as listener:
            assert not await listener.wait(0)
            await ready.wait()
            return [await listener.wait(), await listener.wait(0)]

    async def main():
        reads = [asyncio.create_task(app.aread("s", after=1, wait=MAX_WAIT)) for _ in range(100)]
        others = asyncio.gather(listen(), *(follow() for _ in range(100)))
        closed = app.asubscribe("s", after=1)
        closing = asyncio.create_task(anext(closed, "closed"))
        await ready.wait()
        assert threading.active_count() == threads

        reads.pop().cancel()
        closed.close()
        assert await closing == "closed"
        await app.apublish_many("s", ["second"])
        await app.anotify("news")
        wakes, *events = await others
        events += [event for [event] in await asyncio.gather(*reads)]
        assert wakes == [True, False] and [event.payload for event in events] == ["second"] * 199

    ready = asyncio.Barrier(102)
    asyncio.run(asyncio.wait_for(main(), MAX_WAIT))
    assert not app._channel().receivers


def test_work_52_a_reader_gets_one_bounded_batch_for_each_more(on_sqlite):
    on_sqlite.app.publish_many("small", range(300))
    on_sqlite.app.publish_many("large", ["x" * 30_000] * 9)
    with conversation(on_sqlite) as (send, receive):
        for number, stream, sizes in [(1, "small", [256, 44]), (2, "large", [3, 3])]:
            send([number], "subscribe", stream=stream)
            assert receive() == (f"r{number}", 0)
            for size in sizes:
                send([number], "more")
                assert len(receive()[1]) == size

        # Unasked batches would come before this answer.
        send([3], "publish", stream="small", payload=1)
        assert receive() == ("r3", 301)
        send([2], "close")
        assert receive() == ("r2", None)


def test_work_52_a_batch_ends_with_the_event_that_brings_it_to_64_kib(on_sqlite):
    limit = 64 << 10
    cases = [([limit], 1), ([limit - 1, 2], 2), ([100, limit - 100], 2), ([100, limit - 101, 2], 3)]
    with conversation(on_sqlite) as (send, receive):
        for number, (sizes, expected) in enumerate(cases):
            # The quotes take two bytes.
            on_sqlite.app.publish_many(f"s{number}", ["x" * (size - 2) for size in [*sizes, 2]])
            send([number], "subscribe", stream=f"s{number}")
            receive()
            send([number], "more")
            assert len(receive()[1]) == expected, sizes


def test_work_52_python_asks_for_the_batch_after_a_small_one_only_when_it_has_no_event_left(on_sqlite, monkeypatch):
    app, sent = on_sqlite.app, []
    app.publish_many("s", [1, 2])
    post = app._channel().post
    monkeypatch.setattr(app._channel(), "post", lambda tag, message: [sent.append(message[0]), post(tag, message)])

    events = app.subscribe("s")
    assert (offsets(events, 2), sent) == ([1, 2], ["subscribe", "more"])
    for _ in range(2):
        with pytest.raises(TimeoutError):
            events.receive(0)
    assert sent == ["subscribe", "more", "more"]

    async def read_two():
        events = app.asubscribe("s")
        sent.clear()
        assert [(await anext(events)).offset for _ in range(2)] == [1, 2]
        assert sent == ["subscribe", "more"]

    asyncio.run(read_two())


def test_work_52_python_asks_for_one_batch_ahead_in_a_backlog(on_sqlite, monkeypatch):
    app, sent = on_sqlite.app, []
    app.publish_many("s", range(1000))
    post = app._channel().post
    monkeypatch.setattr(app._channel(), "post", lambda tag, message: [sent.append(message[0]), post(tag, message)])

    events = app.subscribe("s")
    assert (offsets(events, 256), sent.count("more")) == ([*range(1, 257)], 2)
    assert (offsets(events, 744), sent.count("more")) == ([*range(257, 1001)], 5)


@pytest.mark.parametrize(("count", "requests"), [(63, 1), (64, 2)])
def test_work_52_python_asks_ahead_from_a_batch_of_64_events_on(on_sqlite, monkeypatch, count, requests):
    app, sent = on_sqlite.app, []
    app.publish_many("s", range(count))
    post = app._channel().post
    monkeypatch.setattr(app._channel(), "post", lambda tag, message: [sent.append(message[0]), post(tag, message)])

    with app.subscribe("s") as events:
        assert (next(events).offset, sent.count("more")) == (1, requests)


def test_work_52_subscriptions_do_not_count_as_open_requests(on_sqlite):
    readers = range(1, 10_002)
    with conversation(on_sqlite) as (send, receive):
        send(readers, "subscribe", stream="s")
        assert {receive()[1] for _ in readers} == {0}
        send([0], "publish", stream="s", payload=1)
        assert receive() == ("r0", 1)

        # Other requests still have their whole limit, which does not apply to a further subscription.
        listeners = range(20_000, 30_000)
        send(listeners, "listen", channel="news")
        assert {receive()[1] for _ in listeners} == {True}
        send([30_000], "newest_offset", stream="s")
        assert receive() == ("r30000", "10000 requests are open")
        send([30_001], "subscribe", stream="s")
        assert receive() == ("r30001", 0)


def test_work_53_a_payload_that_cannot_be_decoded_arrives_as_bytes_and_hides_no_other(world):
    world.app.publish("s", "before")
    payloads = [b"[" * 100_000 + b"]" * 100_000, b"9" * 5000, b"NaN", b"\xff", b"", b"no JSON\n", b"1 2"]
    for payload in [*payloads, b" [1]\n"]:
        publish_bytes(world, "s", payload)
    world.app.publish("s", None)

    expected = ["before", *payloads, [1], None]
    assert [event.payload for event in world.app.read("s")] == expected
    assert [event.payload for event in islice(world.app.subscribe("s"), 10)] == expected


def test_work_54_a_reader_continues_without_a_gap_after_its_process_has_ended(on_sqlite):
    app = on_sqlite.app
    app.publish_many("s", [1, 2])
    events = app.subscribe("s", "c")
    assert offsets(events, 2) == [1, 2]

    for end, offset in [(lambda: os.kill(app._channel()._process.pid, signal.SIGKILL), 3), (app.close, 4)]:
        end()
        with pytest.raises(esker.Error, match="has ended"):
            next(events)
        app.publish("s", 1)
        assert next(events).offset == offset


def test_work_54_an_asynchronous_reader_continues_after_its_last_event_whatever_its_consumer_has_saved(on_sqlite):
    app = on_sqlite.app
    app.publish_many("s", [1, 2])

    async def main():
        events = app.asubscribe("s", "c")
        assert [(await anext(events)).offset for _ in range(2)] == [1, 2]
        app.close()
        with pytest.raises(esker.Error, match="has ended"):
            await anext(events)

        app.publish_many("s", [3, 4])
        app.save_offset("s", "c", 3)
        assert (await anext(events)).offset == 3

    asyncio.run(asyncio.wait_for(main(), MAX_WAIT))


def test_work_54_a_subscription_survives_an_outage_of_the_database(on_postgres):
    app = on_postgres.app
    app.publish("s", 1)
    events = app.subscribe("s")
    assert next(events).offset == 1

    name = on_postgres.url.rpartition("/")[2]
    with (
        psycopg.connect(os.environ["ESKER_TEST_POSTGRES"], autocommit=True) as admin,
        on_postgres.connect() as connection,
    ):
        admin.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS false")
        others = "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity WHERE datname = %s AND pid <> %s"
        admin.execute(others, (name, connection.info.backend_pid))
        app.publish("s", 2, connection=connection)
        connection.commit()
        with pytest.raises(esker.Error):
            app.read("s")
        # Several reads fail meanwhile.
        with pytest.raises(TimeoutError):
            events.receive(1.5)
        admin.execute(f"ALTER DATABASE {name} ALLOW_CONNECTIONS true")
    assert events.receive(MAX_WAIT).offset == 2


def test_cs_10_the_first_event_after_a_gap_counts_the_trimmed_ones(world):
    app = world.app
    app.publish_many("s", range(6))
    app.save_offset("s", "c", 1)
    app.trim("s", 4)
    for start, missed in [({"consumer": "c"}, 3), ({"after": 3}, 1), ({"after": 4}, 0), ({}, 0)]:
        subscription = app.subscribe("s", **start)
        for events in [islice(subscription, 2), app.read("s", **start)]:
            assert [(event.offset, event.missed) for event in events] == [(5, missed), (6, 0)]
        assert [event.missed for event in app.read("s", **start, wait=1)] == [missed, 0]


def test_work_05_a_waiting_read_keeps_its_limit_beside_other_readers(on_sqlite):
    app = on_sqlite.app
    app.publish_many("s", range(600))
    with app.subscribe("s") as other:
        next(other)
        for limit in [0, 1, 256, 257, 600]:
            assert offsets(app.read("s", limit=limit, wait=1)) == list(range(1, limit + 1))


@pytest.mark.parametrize("way", ["protocol", "sql", "at commit"])
def test_cs_24_a_batch_is_published_whole_and_in_order_or_not_at_all(world, way):
    app = world.app
    app.publish("s", 0)
    payloads, keys = [{"a": "é\0\\"}, None, "text", 10**30], ["k", None, "\x01", "k"]

    with nullcontext() if way == "protocol" else world.connect() as connection:
        publish = app.publish_many_at_commit if way == "at commit" else app.publish_many

        def in_transaction(stream, payloads, keys=None):
            with connection.transaction() if world.is_postgres and connection else connection or nullcontext():
                return publish(stream, payloads, keys=keys, connection=connection)

        for arguments, error in [
            (("s", [1, 2], ["k"]), "one entry for each"),
            (("s", [1], []), "one entry for each"),
            (("s", [1, 2], ["k", ""]), "must not be empty"),
            (("s", [1, 2], ["k", "é" * 1025]), "longer than 2048 bytes"),
            ((" ", []), "blank"),
        ]:
            with pytest.raises(REFUSALS, match=error):
                in_transaction(*arguments)
        for arguments in [("s", "text"), ("s", {"a": 1}), ("s", [1], [7])]:
            with pytest.raises(TypeError):
                in_transaction(*arguments)

        results = [in_transaction("s", payloads, keys), in_transaction("s", iter([5])), in_transaction("none", [])]
        assert results == ([None] * 3 if way == "at commit" else [[2, 3, 4, 5], [6], []])

    assert [(event.payload, event.key) for event in app.read("s", after=1)] == [*zip(payloads, keys), (5, None)]
    assert [stream["name"] for stream in json.loads(world.esker("stream", "list", "--json"))] == ["s"]


def test_work_55_events_of_a_transaction_commit_with_it_and_wake_readers(world):
    app = world.app
    app.publish("s", 0)
    events = app.subscribe("s", after=1)
    with world.connect() as connection:
        for end in [connection.rollback, connection.commit]:
            app.publish_at_commit("s", 1, key="k", connection=connection)
            app.publish_many_at_commit("s", [2, 3], connection=connection)
            with pytest.raises(TimeoutError):
                events.receive(0.05)
            end()
    assert [(event.offset, event.payload) for event in islice(events, 3)] == [(2, 1), (3, 2), (4, 3)]


def test_work_55_each_call_keeps_its_key_and_leaves_the_stream_unlocked_until_the_commit(world):
    app = world.app
    app.migrate()
    expected = [(0, None)] * world.is_postgres + [(number, f"k{number}") for number in range(1, 5)]

    def overtake(stream):
        """SQLite has one writer, so only on PostgreSQL can another publisher come first."""
        if world.is_postgres:
            app.publish(stream, 0)

    async def main():
        if world.is_postgres:
            connection = await psycopg.AsyncConnection.connect(world.url)
        else:
            connection = await aiosqlite.connect(world.url)
        await app.apublish_at_commit("async", 1, key="k1", connection=connection)
        await app.apublish_many_at_commit("async", [2, 3], keys=["k2", "k3"], connection=connection)
        overtake("async")
        await app.apublish("async", 4, key="k4", connection=connection)
        await connection.commit()
        await connection.close()

    asyncio.run(main())
    with world.connect() as connection:
        app.publish_at_commit("sync", 1, key="k1", connection=connection)
        app.publish_many_at_commit("sync", [2, 3], keys=["k2", "k3"], connection=connection)
        overtake("sync")
        app.publish("sync", 4, key="k4", connection=connection)
        connection.commit()

    for stream in ("sync", "async"):
        assert [(event.payload, event.key) for event in app.read(stream)] == expected, stream


def test_work_55_publishing_at_commit_cannot_deadlock_with_a_row_of_the_app(on_postgres):
    app = on_postgres.app
    app.migrate()
    on_postgres.sql("CREATE TABLE stock AS SELECT 0 AS sold")
    sell = "UPDATE stock SET sold = sold + 1"

    async def main():
        one, other = [await asyncpg.connect(on_postgres.url) for _ in range(2)]
        async with one.transaction():
            await app.apublish_at_commit("s", "one", connection=one)
            async with other.transaction():
                await other.execute(sell)
                selling = asyncio.create_task(one.execute(sell))
                await app.apublish_many_at_commit("s", ["other"], keys=["k"], connection=other)
            await selling
        assert await app.apublish_many("s", ["last"], connection=one) == [3]
        await asyncio.gather(one.close(), other.close())

    asyncio.run(asyncio.wait_for(main(), MAX_WAIT))
    assert [event.payload for event in app.read("s")] == ["other", "one", "last"]


def test_work_56_offsets_can_be_read_and_moved_and_events_deleted(world):
    app = world.app
    assert (app.newest_offset("s"), app.saved_offset("s", "a")) == (0, 0)
    app.publish_many("s", range(9))
    with pytest.raises(esker.Error, match="no consumer"):
        app.seek("s", "a", 8)
    with pytest.raises(TypeError, match="must be an integer"):
        app.subscribe("s", after="8")
    assert (app.trim_consumed("s"), app.seek("s", "a", 8, new=True), app.rewind("s", "a")) == (0, 0, 8)
    assert (app.skip("s", "a", 2), app.skip("s", "a", 1)) == (False, True)
    assert (app.seek("s", "a", 5), app.seek("s", "b", 2, new=True)) == (1, 0)
    with pytest.raises(esker.Error, match="past the end"):
        app.seek("s", "a", 10)

    assert (app.saved_offset("s", "a"), app.trim("s", 1), app.trim_consumed("s")) == (5, 1, 1)
    assert (app.delete_consumer("s", "b"), app.delete_consumer("s", "b"), app.trim_consumed("s")) == (True, False, 3)
    assert (app.newest_offset("s"), app.delete_stream("s"), app.read("s"), app.publish("s", 1)) == (9, 4, [], 10)

    async def main():
        return [
            await app.anewest_offset("s"),
            await app.aseek("s", "a", 10, new=True),
            await app.asaved_offset("s", "a"),
            await app.atrim("s", 9),
            await app.atrim_consumed("s"),
            await app.adelete_consumer("s", "a"),
            await app.adelete_stream("s"),
        ]

    assert asyncio.run(main()) == [10, 0, 10, 0, 1, True, 0]


def test_work_56_the_asynchronous_forms_move_a_consumer_and_delete_events(on_sqlite):
    app = on_sqlite.app
    app.publish_many("s", range(9))

    async def main():
        with pytest.raises(esker.Error, match="no consumer"):
            await app.aseek("s", "a", 8)
        assert not await app.adelete_consumer("s", "a")

        assert (await app.aseek("s", "a", 8, new=True), await app.arewind("s", "a")) == (0, 8)
        # A consumer at offset 0 exists too.
        assert await app.aseek("s", "a", 3) == 0
        assert (await app.askip("s", "a", 5), await app.askip("s", "a", 4)) == (False, True)
        assert (await app.asaved_offset("s", "a"), await app.anewest_offset("s")) == (4, 9)
        assert (await app.atrim("s", 1), await app.atrim_consumed("s"), await app.adelete_stream("s")) == (1, 3, 5)

    asyncio.run(main())


def test_work_56_a_trim_deletes_more_events_than_fit_into_one_slice(on_sqlite):
    on_sqlite.app.publish_many("s", range(5002))
    assert (on_sqlite.app.trim("s", 5001), offsets(on_sqlite.app.read("s"))) == (5001, [5002])
