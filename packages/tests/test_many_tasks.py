"""The tasks of an app share the slots of its worker."""

import sys

from conftest import APPS, until


def start(world, processes):
    return world.start(sys.executable, "-m", "esker", "worker", APPS / "many.py", f"--processes={processes}")


def attempts(world):
    return world.sql(f"SELECT sum(attempts) FROM {'esker.jobs' if world.is_postgres else 'esker_jobs'}")[0][0]


def test_work_11_a_worker_claims_one_job_for_each_process_and_leaves_the_rest(world):
    for number in range(30):
        world.enqueue(f"task{number}", {"priority": -10, "max_attempts": 1}, name="unimportant")
    world.enqueue("task29", {"priority": 100}, name="urgent")
    first = start(world, 1)
    assert until(world.read) == ["urgent"]
    assert attempts(world) == 1
    start(world, 2)
    until(lambda: len(world.read()) == 3)
    first.kill()
    assert attempts(world) == 3
    world.touch("go")
    until(lambda: len(world.read()) == 31)


def test_work_11_no_job_is_claimed_for_a_process_that_is_being_replaced(on_sqlite):
    world = on_sqlite
    world.enqueue("task0", {"priority": 1, "max_attempts": 1}, name="killer", dies=True)
    world.enqueue("task1", name="next")
    start(world, 1)
    until(lambda: (world.folder / "starting").exists() and world.sql("SELECT id FROM esker_dead_jobs"))
    assert attempts(world) == 0
    (world.folder / "slow-start").unlink()
    until(lambda: world.read() == ["killer", "next"])


def test_work_04_a_long_job_that_follows_short_ones_is_interrupted_by_its_cancellation(on_sqlite):
    world = on_sqlite
    world.app.queue("task0").enqueue_many([{"name": "short"}] * 20)
    long = world.enqueue("task0", name="long")
    world.enqueue("task0", name="next")
    start(world, 1)
    until(lambda: "long" in world.read())
    assert long.cancel()
    until(lambda: "next" in world.read())
    assert world.read()[-3:] == ["long", "interrupted", "next"]
