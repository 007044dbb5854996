"""Calls the package for Python."""

import asyncio
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import Any

import esker
from connections import connect, transaction
from serving import SPEC, URL, Call, Operations, serve

app = esker.App(URL, name="growth")
# `remove_undeclared` refuses an app without tasks.
app.task(name="declared")(lambda: None)
subscriptions: list[esker.Subscription] = []


def job(call: Call) -> esker.JobHandle:
    return app.queue(call.name).job(call.id)


def inside(work: Callable[[Call, Any], object]) -> Callable[[Call], object]:
    def in_transaction(call: Call) -> object:
        with transaction(URL) as connection:
            return work(call, connection)

    return in_transaction


def enqueue(call: Call, connection: Any = None) -> list[esker.JobHandle]:
    return [app.queue(call.name).using(connection, **options).enqueue(text=call.text) for options in call.options]


def enqueue_many(call: Call, connection: Any = None) -> list[int]:
    return app.queue(call.name).using(connection).enqueue_many(call.payloads, options=call.options)


def publish_pairs(call: Call, connection: Any) -> None:
    for name in call.names:
        app.publish_at_commit(name, call.payload, connection=connection)
        app.publish(name, call.payload, connection=connection)


def subscribe(call: Call) -> None:
    with app.subscribe(call.name, call.item) as subscription:
        for _ in range(call.count):
            subscription.receive()


def follow(call: Call) -> None:
    while subscriptions:
        subscriptions.pop().close()
    for name in call.names:
        subscriptions.append(app.subscribe(name, after=call.id))
        with suppress(TimeoutError):
            subscriptions[-1].receive(timeout=0)
    # The helper opens them in the background.
    time.sleep(0.05 + len(call.names) / 2000)


def deliver(call: Call) -> int:
    app.publish(call.name, call.payload)
    return sum(subscription.receive() is not None for subscription in subscriptions[: len(call.names)])


def listen(call: Call) -> bool:
    with ExitStack() as stack:
        listeners = [stack.enter_context(app.listen(call.item)) for _ in range(call.count)]
        app.notify(call.item)
        return all(listener.wait() for listener in listeners)


def lock(call: Call) -> int:
    with app.lock(call.item) as held:
        return held.fence


async def lock_turns(call: Call) -> list[int]:
    async def take_turn() -> int:
        async with app.alock(call.item) as held:
            return held.fence

    return await asyncio.gather(*(take_turn() for _ in range(call.count)))


def pause_and_resume(call: Call) -> None:
    app.queue(call.name).pause()
    app.queue(call.name).resume()


def pause_consumer(call: Call) -> None:
    app.pause_consumer(call.name, call.item)
    app.resume_consumer(call.name, call.item)


OPERATIONS: Operations = {
    "enqueue": enqueue,
    "enqueue/in": inside(enqueue),
    "enqueue/outbox": lambda c: app.outbox_queue("unserved").enqueue(text=c.text),
    "enqueue_many": enqueue_many,
    "enqueue_many/in": inside(enqueue_many),
    "enqueue_each": inside(enqueue),
    "find": lambda c: app.queue(c.name).find(unique_key=c.item) is not None,
    "find/idempotent": lambda c: app.queue(c.name).find(idempotency_key=c.item) is not None,
    "status": lambda c: job(c).status() is not None,
    "result": lambda c: job(c).result(),
    "list_ready": lambda c: app.queue(c.name).jobs("ready"),
    "list_dead": lambda c: app.queue(c.name).jobs("dead"),
    "list_tenant": lambda c: app.jobs(tenant=c.item).jobs,
    "list_key": lambda c: app.jobs(key=c.item).jobs,
    "count_jobs": lambda c: app.jobs().jobs,
    "cancel": lambda c: job(c).cancel(),
    "cancel/in": inside(lambda c, connection: job(c).cancel(connection=connection)),
    "redrive": lambda c: job(c).redrive(),
    "delete_dead": lambda c: job(c).delete_dead(),
    "redrive_all": lambda c: app.queue(c.name).redrive_all(),
    "pause_and_resume": pause_and_resume,
    "signal": lambda c: job(c).signal(c.item, c.text),
    "send": lambda c: job(c).send(c.item, c.text),
    "publish": lambda c: app.publish(c.name, c.payload, key=c.item),
    "publish/in": inside(lambda c, connection: app.publish(c.name, c.payload, connection=connection)),
    "publish_many": lambda c: app.publish_many(c.name, c.payloads),
    "publish_many/at_commit": inside(lambda c, own: app.publish_many_at_commit(c.name, c.payloads, connection=own)),
    "publish_each/pairs": inside(publish_pairs),
    "read": lambda c: app.read(c.name, after=c.id, limit=c.count),
    "read/consumer": lambda c: app.read(c.name, c.item, limit=c.count),
    "subscribe": subscribe,
    "follow": follow,
    "deliver": deliver,
    "save_offset": lambda c: app.save_offset(c.name, c.item, c.id),
    "saved_offset": lambda c: app.saved_offset(c.name, c.item),
    "newest_offset": lambda c: app.newest_offset(c.name),
    "seek": lambda c: app.seek(c.name, c.item, c.id),
    "rewind": lambda c: app.rewind(c.name, c.item),
    "skip": lambda c: app.skip(c.name, c.item, c.id),
    "pause_consumer": pause_consumer,
    "delete_consumer": lambda c: app.delete_consumer(c.name, c.item),
    "trim": lambda c: app.trim(c.name, c.id),
    "trim/consumed": lambda c: app.trim_consumed(c.name),
    "delete_stream": lambda c: app.delete_stream(c.name),
    "notify": lambda c: app.notify(c.name),
    "listen": listen,
    "lock": lock,
    "lock_turns": lambda c: asyncio.run(lock_turns(c)),
    "schedule": lambda c: app.queue("jobs").schedule(c.item, SPEC, c.payload),
    "unschedule": lambda c: app.unschedule(c.item),
    "get_schedule": lambda c: app.get_schedule(c.item) is not None,
    "list_schedules": lambda c: app.schedules(),
    "pause_schedule": lambda c: (app.pause_schedule(c.item), app.resume_schedule(c.item)),
    "remove_undeclared": lambda c: app.remove_undeclared() == [],
}

if __name__ == "__main__":
    connect(URL)
    serve(OPERATIONS)
