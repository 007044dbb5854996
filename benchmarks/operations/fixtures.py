"""The operations, and the arguments of a call of each. The Rust driver prepares what a call needs.

A call has these arguments. `name` is a queue or stream, and `names` are several. `item` is a key, consumer, step, lock
or schedule. `id` is a job or an offset, and `token` is that of a claim. `count` is the size of the batch, `text` goes
into each payload, and `options` has those of each job.
"""

import itertools
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from operations.interfaces import Call, Driver

Options = dict[str, Any]
HOUR = 3600
# Idle subscriptions and workers poll once in this interval on PostgreSQL.
POLL_SECONDS = 5
serial_numbers = itertools.count(1)


def numbered(prefix: str, count: int) -> list[str]:
    return [f"{prefix}-{number}" for number in range(count)]


def fresh() -> str:
    return f"fresh-{next(serial_numbers)}"


@dataclass
class Fixtures:
    """The arguments that a case gives to all calls, and ways to make the things that a call works on."""

    setup: Driver
    measured: Driver
    count: int = 1
    text: str = "x" * 100
    key: str = "key"
    # Gets a prefix that is new for each call, and the job's position in the batch.
    job_options: Callable[[str, int], Options] = lambda prefix, position: {}
    # The steps, signals or children of a workflow, and their number.
    history: tuple[str, int] = ("steps", 1)
    streams: list[str] = field(default_factory=list)
    declared: dict[str, int] = field(default_factory=dict)
    shared: dict[str, int] = field(default_factory=dict)

    def batch(self, count: int | None = None) -> Call:
        prefix = fresh()
        options = [self.job_options(prefix, position) for position in range(count or self.count)]
        return {"options": options, "count": len(options), "text": self.text}

    def fill(self, state: str, count: int, options: Callable[[int], Options], name: str = "jobs") -> None:
        self.setup.call("make_jobs", name=name, item=state, options=[options(number) for number in range(count)])

    def jobs(self, state: str, name: str = "jobs", **options: object) -> Call:
        """A batch of jobs in a state. It overtakes all earlier jobs, so that the claim gets no others."""
        first = {"priority": 10**6 + next(serial_numbers)} if state != "pending" else {}
        batch = self.batch()
        batch["options"] = [own | first | options for own in batch["options"]]
        last, token = self.setup.call("make_jobs", name=name, item=state, **batch)
        return {"name": name, "id": last, "token": token, "count": self.count, "text": self.text}

    def job_with(self, option: str, **others: object) -> Call:
        key = fresh()
        return self.jobs("pending", "jobs", delay=HOUR, **{option: key}, **others) | {"item": key}

    def workflow(self, name: str = "flows") -> Call:
        kind, count = self.history
        first = [{"priority": next(serial_numbers)}]
        job = self.setup.call("make_workflow", name=name, item=kind, count=count, text=self.text, options=first)
        return {"name": name, "id": job, "text": self.text}

    def shared_workflow(self) -> Call:
        if "workflow" not in self.shared:
            self.shared["workflow"] = self.workflow()["id"]
        return {"name": "flows", "id": self.shared["workflow"], "text": self.text}

    def publish(self, name: str, count: int) -> int:
        """Returns the stream's newest offset."""
        self.setup.call("publish_many", group="streams", name=name, count=count, text=self.text)
        return int(self.setup.call("newest_offset", group="streams", name=name))

    def events(self, name: str = "events") -> Call:
        """A batch of new events, and a new consumer that stands before them, at the offset `id`."""
        before = self.publish(name, self.count + 1) - self.count
        consumer = fresh()
        self.setup.call("make_consumers", name=name, names=[consumer], id=before)
        return {"name": name, "item": consumer, "id": before, "count": self.count}

    def handled_events(self, name: str = "events") -> Call:
        """Like `events`, but `id` is the offset of the batch's last event."""
        call = self.events(name)
        return call | {"id": call["id"] + self.count}

    def oldest_events(self) -> Call:
        """The offset that ends the oldest batch of a stream whose only consumer has handled just that batch."""
        self.publish("trimmed", self.count)
        self.shared["trimmed"] = self.shared.get("trimmed", 0) + self.count
        self.setup.call("make_consumers", name="trimmed", names=["reader"], id=self.shared["trimmed"])
        return {"name": "trimmed", "id": self.shared["trimmed"]}

    def followers(self) -> Call:
        """Subscriptions to one new stream, and one to each of `streams`."""
        name = fresh()
        return {"name": name, "names": [name] * self.count + self.streams, "text": self.text}

    def following(self) -> Call:
        call = self.followers()
        self.measured.call("follow", group="streams", **call)
        return call | {"names": call["names"][: self.count]}

    def blocked_publishers(self) -> Call:
        names = numbered(fresh(), self.count)
        self.setup.call("hold_streams", names=names)
        self.measured.call("start_publishers", names=names)
        return {}

    def lock(self) -> Call:
        name = fresh()
        self.setup.call("make_locks", names=[name])
        return {"item": name}

    def schedule(self) -> Call:
        name = fresh()
        self.setup.call("make_schedules", names=[name], item="@every 1h", text=self.text)
        return {"item": name}

    def script(self, queue: str, name: str) -> Call:
        """One job that repeats a call `count` times."""
        return {"operation": "feed_jobs", "name": queue, "item": name, "count": self.count, "text": self.text}

    def scripts(self, queue: str, name: str) -> Call:
        return self.script(queue, name) | self.batch() | {"count": 0}


Prepare = Callable[[Fixtures], Call]
JOBS: dict[str, Prepare] = {
    "enqueue": lambda f: f.batch(1),
    "enqueue_many": lambda f: f.batch(),
    "enqueue_each": lambda f: f.batch(),
    "begin_beside_publishers": lambda f: f.blocked_publishers(),
    "claim": lambda f: f.jobs("pending"),
    "claim_one": lambda f: f.jobs("pending"),
    "settle": lambda f: f.jobs("pending"),
    "ack": lambda f: f.jobs("running"),
    "next_ready": lambda f: {},
    "find": lambda f: f.job_with("unique_key"),
    "find/idempotent": lambda f: f.job_with("idempotency_key"),
    "status": lambda f: f.jobs("pending"),
    "result": lambda f: f.jobs("done", "kept"),
    "history": lambda f: f.jobs("done", "journaled"),
    "list_ready": lambda f: f.jobs("pending"),
    "list_dead": lambda f: f.jobs("dead", "graveyard"),
    "list_tenant": lambda f: f.job_with("tenant", tenant_limit=1),
    "list_key": lambda f: f.job_with("serial_key"),
    "count_jobs": lambda f: f.jobs("pending"),
    "inspect": lambda f: {},
    "overview": lambda f: {},
    "controls": lambda f: {},
    "cancel": lambda f: f.workflow() if f.history[1] > 1 else f.jobs("pending"),
    "run_now": lambda f: f.jobs("pending", delay=HOUR),
    "redrive": lambda f: f.workflow("failed") if f.history[1] > 1 else f.jobs("dead", "graveyard"),
    "redrive_from": lambda f: f.workflow("failed") | {"item": "step-0"},
    "delete_dead": lambda f: f.workflow("failed") if f.history[1] > 1 else f.jobs("dead", "graveyard"),
    "redrive_all": lambda f: f.jobs("dead"),
    "purge": lambda f: f.jobs("dead"),
    "sweep": lambda f: {},
    "pause_and_resume": lambda f: f.jobs("pending"),
    "configure": lambda f: f.jobs("pending"),
    "signal": lambda f: f.shared_workflow() | {"item": fresh()},
    "send": lambda f: f.shared_workflow() | {"item": "signal"},
    "steps": lambda f: f.shared_workflow(),
    "children": lambda f: f.shared_workflow(),
    "saved_step": lambda f: f.shared_workflow() | {"item": "step-0"},
    "save_steps": lambda f: f.jobs("running") | {"names": numbered("step", f.history[1])},
}
STREAMS: dict[str, Prepare] = {
    "publish": lambda f: {"name": "events", "item": f.key, "text": f.text},
    "publish_many": lambda f: {"name": "events", "count": f.count, "text": f.text},
    "publish_each": lambda f: {"names": f.streams or ["events"] * f.count, "text": f.text},
    "read": lambda f: f.events(),
    "subscribe": lambda f: f.events(),
    "follow": lambda f: f.followers(),
    "deliver": lambda f: f.following(),
    "idle_subscriptions": lambda f: f.following() | {"count": POLL_SECONDS},
    "save_offset": lambda f: f.handled_events(),
    "saved_offset": lambda f: f.events(),
    "newest_offset": lambda f: f.events(),
    "seek": lambda f: f.handled_events(),
    "rewind": lambda f: f.events(),
    "skip": lambda f: f.handled_events(),
    "pause_consumer": lambda f: f.events(),
    "set_version": lambda f: f.events(),
    "delete_consumer": lambda f: f.events(),
    "list_consumers": lambda f: f.events(),
    "trim": lambda f: f.oldest_events(),
    "delete_stream": lambda f: f.events(fresh()),
    "list_streams": lambda f: f.events(),
    "notify": lambda f: {},
    "listen": lambda f: {"item": fresh(), "count": f.count},
}
LOCKS_AND_SCHEDULES: dict[str, Prepare] = {
    "lock": lambda f: {"item": fresh()},
    "lock_turns": lambda f: {"item": fresh(), "count": f.count},
    "release_lock": lambda f: f.lock(),
    "list_locks": lambda f: {},
    "schedule": lambda f: {"item": fresh(), "text": f.text},
    "unschedule": lambda f: f.schedule(),
    "get_schedule": lambda f: f.schedule(),
    "pause_schedule": lambda f: f.schedule(),
    "list_schedules": lambda f: f.schedule(),
    "list_all_schedules": lambda f: {},
    "remove_undeclared": lambda f: {},
}
FLOW_SCRIPTS = ["step", "parallel_steps", "replay", "sleep", "race", "receive", "patch", "spawn"]


def flow(name: str) -> Prepare:
    return lambda f: f.script("flow", name)


# The measured process of these is a worker. The call goes to the setup driver, which feeds that worker.
WORK: dict[str, Prepare] = {
    "run": lambda f: f.scripts("plain", "run"),
    "run_outbox": lambda f: f.scripts("outbox", "run"),
    "fail": lambda f: f.scripts("plain", "fail"),
    "report": lambda f: f.script("plain", "report"),
    "save_in": lambda f: f.script("plain", "save_in"),
    "consume": lambda f: {"operation": "feed_events", "name": "consumed", "count": f.count, "text": f.text},
    "fire_schedules": lambda f: {"operation": "wait", "count": 2},
    "idle_worker": lambda f: {"operation": "wait", "count": POLL_SECONDS},
    **{name: flow(name) for name in FLOW_SCRIPTS},
}
GROUPS = {"jobs": JOBS, "streams": STREAMS, "locks and schedules": LOCKS_AND_SCHEDULES, "fixtures": WORK}


def prepare(operation: str, fixtures: Fixtures) -> Call:
    base = operation.partition("/")[0]
    group = next(name for name, table in GROUPS.items() if base in table)
    arguments = GROUPS[group].get(operation, GROUPS[group][base])(fixtures)
    return {"group": group, "operation": operation} | arguments
