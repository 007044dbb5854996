"""Python workflows whose code changes while their jobs sleep."""

import asyncio
import json

import esker
from conftest import until

DAY = 86_400


class Shop:
    """A workflow whose first step depends on the deployed `version`."""

    def __init__(self, world, esker_jobs, **options):
        self.version = "old"
        self.effects = []
        self.task = world.app.workflow(name="orders", keep_done=100 * DAY, **options)(lambda: self.fulfil())
        self.jobs = esker_jobs(world.app, world.url)

    def fulfil(self):
        job = esker.job()
        if self.version == "retired":
            job.retire_patch("v2")
        is_new = self.version in ("renamed", "retired") or (self.version == "patched" and job.patched("v2"))
        name = "pay" if is_new else "charge"
        try:
            job.step(name, self.effects.append, name)
        except Exception:  # noqa: BLE001 - nothing may arrive here
            self.effects.append("caught")
        job.sleep("rest", DAY)
        job.step("ship", self.effects.append, "ship")

    def run_next_day(self, version):
        self.version = version
        self.effects = []
        self.jobs.advance(DAY)
        self.jobs.run_ready()
        return self.effects


def test_work_25_without_strict_replay_a_change_is_logged_and_shown(world, esker_jobs, capfd):
    shop = Shop(world, esker_jobs, strict_replay=False)
    job = shop.task.enqueue()
    assert shop.run_next_day("old") == ["charge"]
    assert shop.run_next_day("renamed") == ["pay", "ship"]

    [warning] = json.loads(world.esker("queue", "show", "orders", job.id, "--json"))["replay_warnings"]
    assert '"pay"' in warning and '"charge"' in warning
    text = world.esker("queue", "show", "orders", job.id)
    assert f"warning       {warning}" in text and "(changed)" not in text
    until(lambda: "the workflow has changed" in capfd.readouterr().err)


def test_work_25_strict_replay_stops_a_job_until_the_change_is_patched(world, esker_jobs, caplog):
    shop = Shop(world, esker_jobs)
    old = shop.task.enqueue()
    assert shop.run_next_day("old") == ["charge"]
    assert shop.run_next_day("renamed") == []
    assert old.status().state == "dead" and 'the new step "pay"' in caplog.text

    world.esker("queue", "redrive", "orders", old.id)
    assert shop.run_next_day("patched") == ["ship"]

    new = shop.task.enqueue()
    assert shop.run_next_day("patched") == ["pay"]
    assert shop.run_next_day("old") == []
    assert shop.run_next_day("patched") == ["ship"]
    assert (old.status().state, new.status().state) == ("done", "done")


def test_work_25_an_asynchronous_workflow_has_patches_and_retires_them(on_sqlite, esker_jobs):
    version = "old"

    @on_sqlite.app.workflow(keep_done=100 * DAY)
    async def fulfil():
        job = esker.async_job()
        if version == "retired":
            await job.retire_patch("v2")
        name = "pay" if version == "retired" or (version == "patched" and await job.patched("v2")) else "charge"
        await job.step(name, int)
        await job.sleep("rest", DAY)
        return name

    jobs = esker_jobs(on_sqlite.app, on_sqlite.url)
    results = []
    for versions in [("old", "patched"), ("patched", "retired"), ("retired", "patched")]:
        job = fulfil.enqueue()
        for each in versions:
            version = each
            jobs.run_ready()
            jobs.advance(DAY)
        results.append(job.status().result)
    assert results == ["charge", "pay", "pay"]


def test_cp_21_a_retired_patch_can_be_rolled_back(on_sqlite, esker_jobs):
    shop = Shop(on_sqlite, esker_jobs)
    job = shop.task.enqueue()
    assert shop.run_next_day("retired") == ["pay"]
    assert shop.run_next_day("patched") == ["ship"]
    assert job.status().state == "done"


def test_work_25_a_slow_branch_that_nothing_awaits_yet_is_no_change(on_sqlite, esker_jobs):
    runs = []

    @on_sqlite.app.workflow(keep_done=DAY)
    async def fulfil():
        job = esker.async_job()
        runs.append(await job.patched("v2"))

        async def pack():
            await asyncio.sleep(0 if len(runs) == 1 else 1.5)
            await job.step("pack", int)

        packing = asyncio.create_task(pack())

        async def charge():
            if len(runs) == 1:
                await packing
                raise esker.Snooze(1)

        await job.step("charge", charge)
        await packing

    jobs = esker_jobs(on_sqlite.app, on_sqlite.url)
    job = fulfil.enqueue()
    jobs.run_ready()
    jobs.advance(1)
    jobs.run_ready()
    assert (job.status().state, runs) == ("done", [True, True])
