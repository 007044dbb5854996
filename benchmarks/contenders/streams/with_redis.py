"""Redis Streams through redis-py, with the parser hiredis. The app's rows are in Redis too."""

import itertools
import json
from collections.abc import Callable
from typing import Any

import redis
import workloads
from workloads import BATCH, PAYLOAD, URL, Call

PAGE = 1000


class Redis(workloads.Contender):
    def __init__(self) -> None:
        # The client's annotations do not tell its results from those of the asynchronous one.
        self.client: Any = redis.Redis.from_url(URL, socket_timeout=None)
        self.order_ids = itertools.count()

    def publish(self) -> None:
        self.client.xadd("orders", {"payload": json.dumps(PAYLOAD)})

    def publish_batch(self) -> None:
        with self.client.pipeline(transaction=True) as pipeline:
            for _ in range(BATCH):
                pipeline.xadd("orders", {"payload": json.dumps(PAYLOAD)})
            pipeline.execute()

    def transaction(self, work: Call) -> Call:
        def order() -> None:
            with self.client.pipeline(transaction=True) as pipeline:
                pipeline.set(f"order:{next(self.order_ids)}", "tea")
                pipeline.xadd("orders", {"payload": json.dumps(PAYLOAD)})
                work()
                pipeline.execute()

        return order

    def count_events(self) -> int:
        return int(self.client.xlen("orders"))

    def follow(self, on_event: Callable[[Any], bool]) -> None:
        after = b"0"
        while True:
            [(_, events)] = self.client.xread({"orders": after}, count=PAGE, block=0)
            for _, fields in events:
                if not on_event(json.loads(fields[b"payload"])):
                    return
            after = events[-1][0]

    def notify(self) -> None:
        self.client.publish("news", "")

    def listen(self, on_wake: Call) -> None:
        with self.client.pubsub() as listener:
            listener.subscribe("news")
            # The first message confirms the subscription.
            for _ in listener.listen():
                on_wake()

    def lock_and_release(self) -> None:
        with self.client.lock("report", timeout=30):
            pass


workloads.run(Redis())
