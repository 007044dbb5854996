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


def test_work_47_a_waiter_that_gives_up_leaves_the_line(world):
    async def cancel_a_wait():
        async def wait():
            async with world.app.alock("l"):
                pytest.fail("the lock is held")

        task = asyncio.create_task(wait())
        await asyncio.to_thread(until, lambda: waiters(world) == 1)
        task.cancel()
        await asyncio.wait([task])

    with world.app.lock("l"):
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


def test_work_49_a_ttl_of_one_second_becomes_two_and_zero_is_refused(world):
    ttls = None
    # A busy machine can lose so short a lock.
    with suppress(esker.Error), world.app.lock("l", ttl=1):
        ttls = world.sql(f"SELECT ttl FROM {table(world, 'locks')}")
    assert ttls == [(2,)]

    with pytest.raises(esker.Error, match="ttl"), world.app.lock("l", ttl=0):
        pass
