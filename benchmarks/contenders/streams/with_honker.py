"""honker's package for Python, which runs SQLite in the app's process."""

import asyncio
from collections.abc import Callable
from typing import Any

import honker  # type: ignore[import-untyped]
import workloads
from workloads import BATCH, FILLER, FILLER_EVENTS, JOB_COUNTER, PAYLOAD, URL, WORKLOAD, Call

FULL = 2


class Honker(workloads.JobContender):
    def __init__(self) -> None:
        self.db = honker.open(URL)
        self.stream, self.queue = self.db.stream("orders"), self.db.queue("jobs")
        self._flush_each_commit()
        if workloads.is_first_process():
            with self.db.transaction() as tx:
                tx.execute("CREATE TABLE orders (id integer PRIMARY KEY, item text)")
            for _ in range(FILLER_EVENTS):
                self.db.stream("filler").publish(FILLER)

    def _flush_each_commit(self) -> None:
        """honker has no option for this. Only a transaction reaches its writer, and SQLite refuses the change in one."""
        with self.db.transaction() as tx:
            tx.execute("COMMIT")
            tx.execute(f"PRAGMA synchronous = {FULL}")
            tx.execute("BEGIN IMMEDIATE")
        with self.db.transaction() as tx:
            workloads.expect(tx.query("PRAGMA synchronous"), [{"synchronous": FULL}], "as the setting")

    def publish(self) -> None:
        self.stream.publish(PAYLOAD)

    def publish_batch(self) -> None:
        with self.db.transaction() as tx:
            for _ in range(BATCH):
                self.stream.publish(PAYLOAD, tx=tx)

    def transaction(self, work: Call) -> Call:
        def order() -> None:
            with self.db.transaction() as tx:
                tx.execute("INSERT INTO orders (item) VALUES (?)", ["tea"])
                self.stream.publish(PAYLOAD, tx=tx)
                work()

        return order

    def count_events(self) -> int:
        return int(self.db.query("SELECT count(*) AS n FROM _honker_stream WHERE topic = 'orders'")[0]["n"])

    def follow(self, on_event: Callable[[Any], bool]) -> None:
        async def follow() -> None:
            async for event in self.stream.subscribe():
                if not on_event(event.payload):
                    return

        asyncio.run(follow())

    def notify(self) -> None:
        with self.db.transaction() as tx:
            tx.notify("news", "")

    def listen(self, on_wake: Call) -> None:
        async def listen() -> None:
            listener = self.db.listen("news")
            on_wake()
            async for _ in listener:
                on_wake()

        asyncio.run(listen())

    def lock_and_release(self) -> None:
        with self.db.lock("report"):
            pass

    def enqueue(self) -> None:
        self.queue.enqueue(PAYLOAD)

    def enqueue_batch(self) -> None:
        with self.db.transaction() as tx:
            for _ in range(BATCH):
                self.queue.enqueue(PAYLOAD, tx=tx)

    def count_jobs(self) -> int:
        return int(self.db.query("SELECT count(*) AS n FROM _honker_live")[0]["n"])

    def work(self) -> None:
        if WORKLOAD == "work":
            while job := self.queue.claim_one("worker"):
                JOB_COUNTER.count(job.payload)
                job.ack()
            return

        while jobs := self.queue.claim_batch("worker", BATCH):
            for job in jobs:
                JOB_COUNTER.count(job.payload)
            self.queue.ack_batch([job.id for job in jobs], "worker")


workloads.run(Honker())
