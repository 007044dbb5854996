"""Locks in Python and Node: their line, their release and short TTLs."""

import asyncio
import json
import sys
from contextlib import suppress

import esker
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, until


def table(world, name):
    return f"esker.{name}" if world.is_postgres else f"esker_{name}"


def waiters(world):
    return world.sql(f"SELECT count(*) FROM {table(world, 'lock_waiters')}")[0][0]


def held_locks(world):
    return [lock["name"] for lock in json.loads(world.esker("lock", "list", "--json"))]


def take_away(world, name):
    """Ends a short lock. On a busy machine it may have expired already, so the command may fail."""
    world.run(PROGRAM, "--store", world.url, "lock", "release", name)


def test_work_46_python_node_and_the_command_wait_in_one_line(world):
    python = f"import esker, os\nwith esker.App({world.url!r}).lock('l'): os.system('echo python >> log')"
    commands = {
        "python": [sys.executable, "-c", python],
        "node": ["node", APPS / "lock.mjs"],
        "shell": [PROGRAM, "lock", "run", "l", "--store", world.url, "--wait", "--", "sh", "-c", "echo shell >> log"],
    }
    order = ["node", "shell", "python", "node"]
    processes = []
    with world.app.lock("l"):
        for name in order:
            processes.append(world.start(*commands[name]))
            until(lambda: waiters(world) == len(processes))

    assert [process.wait(MAX_WAIT) for process in processes] == [0] * len(order)
    assert world.read() == order


def test_work_46_an_asynchronous_block_learns_that_its_lock_is_lost(on_sqlite):
    async def main():
        async with on_sqlite.app.alock("l", ttl=2) as lock:
            take_away(on_sqlite, "l")
            await asyncio.to_thread(until, lambda: not lock.is_held)

    with pytest.raises(esker.Error, match="was lost"):
        asyncio.run(main())


def test_work_46_the_locks_of_node_report_a_loss_time_out_and_end_beside_a_transaction(on_sqlite):
    done = on_sqlite.run("node", APPS / "node-runs/locks.test.mjs")
    assert done.returncode == 0, done.stdout + done.stderr


def test_work_47_a_waiter_that_gives_up_leaves_the_line(world):
    async def cancel_a_wait():
        async def wait():
            async with world.app.alock("l"):
                pytest.fail("the lock is held")

        task = asyncio.create_task(wait())
        await asyncio.to_thread(until, lambda: waiters(world) == 1)
        task.cancel()
        await asyncio.wait([task])

    async def time_out():
        async with world.app.alock("l", timeout=0.01):
            pytest.fail("the lock is held")

    with world.app.lock("l"):
        with pytest.raises(TimeoutError, match="is taken"):
            asyncio.run(asyncio.wait_for(time_out(), MAX_WAIT))
        until(lambda: waiters(world) == 0)
        asyncio.run(cancel_a_wait())
        until(lambda: waiters(world) == 0)
        with pytest.raises(TimeoutError), world.app.lock("l", timeout=0.01):
            pass
        until(lambda: waiters(world) == 0)


@pytest.mark.parametrize("notices_transaction", [True, False])
def test_work_48_a_release_follows_an_open_sqlite_transaction(on_sqlite, monkeypatch, notices_transaction):
    world, answers = on_sqlite, []
    require_held = esker._locks._require_held
    monkeypatch.setattr(esker._locks, "_require_held", lambda *arguments: answers.append(require_held(*arguments)))
    if not notices_transaction:
        monkeypatch.setattr(esker._write_lock.WriteLock, "is_held_here", lambda _: False)
    world.app.notify("creates the store")

    with world.connect() as db:
        db.execute("CREATE TABLE fences (fence)")
        with db:
            with world.app.lock("l", ttl=9000) as lock:
                db.execute("INSERT INTO fences VALUES (?)", [lock.fence])
            assert not lock.is_held and held_locks(world) == ["l"]

    assert len(answers) == (0 if notices_transaction and sys.platform == "linux" else 1)
    with world.app.lock("l", timeout=0) as second:
        assert second.fence > lock.fence


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows who has a transaction open")
def test_work_48_only_an_open_transaction_keeps_a_block_from_waiting_for_its_release(on_sqlite, monkeypatch):
    app, awaited = on_sqlite.app, []
    require_held = esker._locks._require_held
    monkeypatch.setattr(
        esker._locks, "_require_held", lambda name, request: [awaited.append(name), require_held(name, request)]
    )

    async def main(db):
        async with app.alock("asynchronous"):
            pass
        async with app.alock("beside a transaction", ttl=9000):
            db.execute("BEGIN IMMEDIATE")

    with app.lock("synchronous"):
        pass
    with on_sqlite.connect() as db:
        asyncio.run(main(db))
    assert awaited == ["synchronous", "asynchronous"]
    until(lambda: held_locks(on_sqlite) == [])


def test_work_48_a_loss_is_reported_beside_an_open_transaction(on_sqlite):
    on_sqlite.app.migrate()
    with (
        on_sqlite.connect() as db,
        pytest.raises(esker.Error, match="was lost"),
        on_sqlite.app.lock("l", ttl=2) as lock,
    ):
        take_away(on_sqlite, "l")
        until(lambda: not lock.is_held)
        db.execute("BEGIN IMMEDIATE")


def test_work_49_a_ttl_is_rounded_up_and_a_longer_one_is_kept(on_sqlite):
    stored = []

    async def hold(ttl):
        async with on_sqlite.app.alock(f"for {ttl}", ttl=ttl):
            stored.extend(on_sqlite.sql(f"SELECT ttl FROM esker_locks WHERE name = 'for {ttl}'"))

    for ttl in (0.5, 2, 3):
        # A busy machine can lose so short a lock.
        with suppress(esker.Error):
            asyncio.run(hold(ttl))
    assert stored == [(2,), (2,), (3,)]


def test_work_49_a_ttl_of_one_second_becomes_two_and_zero_is_refused(world):
    ttls = None
    # A busy machine can lose so short a lock.
    with suppress(esker.Error), world.app.lock("l", ttl=1):
        ttls = world.sql(f"SELECT ttl FROM {table(world, 'locks')}")
    assert ttls == [(2,)]

    with pytest.raises(esker.Error, match="ttl"), world.app.lock("l", ttl=0):
        pass
