"""What grows, its usual size, and the operations whose cost must then stay flat or may grow linearly."""

from collections.abc import Callable
from dataclasses import dataclass

from harness import POSTGRES, SQLITE

from operations.fixtures import FLOW_SCRIPTS, HOUR, Fixtures, Options, numbered
from operations.interfaces import COMMANDS, RUST, SOURCES

Grow = Callable[[Fixtures, int], object]


@dataclass(frozen=True)
class Case:
    grows: str
    usual_size: int
    grow: Grow
    flat: str = ""
    linear: str = ""
    interfaces: tuple[str, ...] = tuple(SOURCES)
    engines: tuple[str, ...] = (SQLITE, POSTGRES)

    @property
    def is_linear(self) -> dict[str, bool]:
        """By operation."""
        return dict.fromkeys(self.flat.split(), False) | dict.fromkeys(self.linear.split(), True)


def jobs_in_each_state(f: Fixtures, size: int) -> None:
    for state, queue in [("running", "jobs"), ("dead", "graveyard"), ("done", "kept"), ("done", "journaled")]:
        f.fill(state, size, lambda _: {}, queue)
    f.fill("pending", size, lambda _: {"delay": HOUR})
    f.fill("pending", size, lambda _: {})


def stored(options: Callable[[int], Options], is_fair: bool = False) -> Grow:
    def grow(f: Fixtures, size: int) -> None:
        if is_fair:
            f.setup.call("make_fair")
        f.fill("pending", size, options)
        # Each claim gives 1,000 new keys their places and turns, so the first claims pay for the fill.
        for _ in range(size // 1000 + 2):
            f.setup.call("claim", group="jobs")

    return grow


def backlog(options: Options) -> Grow:
    """Jobs that wait behind a running one of their tenant or key."""

    def grow(f: Fixtures, size: int) -> None:
        f.fill("running", 1, lambda _: options)
        f.fill("pending", size, lambda _: options)

    return grow


def joining(options: Options) -> Grow:
    """A backlog that the calls' own jobs join."""

    def grow(f: Fixtures, size: int) -> None:
        backlog(options)(f, size)
        f.job_options = lambda prefix, position: options

    return grow


def batch(options: Callable[[str, int], Options] = lambda prefix, position: {}, text_bytes: int = 100) -> Grow:
    def grow(f: Fixtures, size: int) -> None:
        f.count = size
        f.job_options = options
        f.text = "x" * text_bytes

    return grow


def repeats(rule: str) -> Grow:
    def options(number: int) -> Options:
        return {"unique_key": f"key-{number}", "on_repeat": rule, "delay": HOUR}

    def grow(f: Fixtures, size: int) -> None:
        f.fill("pending", size, options)
        batch(lambda _, position: options(position))(f, size)

    return grow


def batch_of_queue_with(setting: str) -> Grow:
    def grow(f: Fixtures, size: int) -> None:
        f.setup.call(setting)
        f.count = size

    return grow


def setting(attribute: str, value: Callable[[int], object]) -> Grow:
    return lambda f, size: setattr(f, attribute, value(size))


def making(operation: str, name: str = "jobs", item: str = "") -> Grow:
    return lambda f, size: f.setup.call(operation, name=name, item=item, names=numbered("stored", size))


def streams(f: Fixtures, size: int) -> None:
    f.setup.call("publish_each", group="streams", names=numbered("stored", size))


def events(f: Fixtures, size: int) -> None:
    f.publish("events", size)
    f.publish("trimmed", size)


def stream_names(size: int) -> list[str]:
    return numbered("stream", size)


def history(kind: str) -> Grow:
    return setting("history", lambda size: (kind, size))


def declared(*kinds: str) -> Grow:
    return setting("declared", lambda size: dict.fromkeys(kinds, size))


def new(key: str) -> Callable[[str, int], Options]:
    return lambda prefix, position: {key: f"{prefix}-{position}"}


def one_replaced_key(prefix: str, _position: int) -> Options:
    return {"unique_key": prefix, "on_repeat": "replace"}


def either_key(number: int) -> Options:
    return {"unique_key" if number % 2 else "idempotency_key": str(number)}


def delayed_priority(number: int) -> Options:
    return {"priority": number + 1, "delay": HOUR}


def tenant(name: str) -> Options:
    return {"tenant": name, "tenant_limit": 1}


CLAIMS = "claim claim_one settle next_ready"
LISTS = "list_ready list_dead list_tenant list_key"
CORE = "enqueue claim next_ready cancel list_ready list_tenant list_key"
ONE_JOB = f"""enqueue {CLAIMS} {LISTS} ack find status result cancel run_now redrive delete_dead redrive_all purge sweep
    pause_and_resume configure controls signal send"""
ONE_CONSUMER = "save_offset saved_offset seek rewind skip pause_consumer set_version delete_consumer"
ONE_STREAM = f"publish read subscribe newest_offset trim delete_stream {ONE_CONSUMER}"
CONSUMER_LISTS = "list_streams list_consumers inspect overview"
ONE_SCHEDULE = "schedule unschedule get_schedule pause_schedule list_schedules remove_undeclared"
WITH_PAYLOAD = "enqueue claim status signal publish read subscribe schedule run step consume"
OVERVIEWS = "count_jobs inspect overview"
ENQUEUES = "enqueue_many enqueue_each"

# Python, Node and the commands reach the engines through Rust. Cases that concern only an engine leave them out.
DIRECT = (RUST, "SQL")

# Each has what grows, its usual size, how it grows, the flat operations and the linear ones.
CASES = [
    # The store.
    Case("jobs in each state", 1000, jobs_in_each_state, ONE_JOB, f"{OVERVIEWS} history"),
    Case("tenants", 500, stored(lambda n: tenant(f"tenant-{n}")), CORE, OVERVIEWS, DIRECT),
    Case("tenants of a fair queue", 500, stored(lambda n: tenant(f"tenant-{n}"), True), "claim next_ready", "", DIRECT),
    Case("serial keys", 500, stored(lambda n: {"serial_key": f"key-{n}"}), CORE, "", DIRECT),
    Case("keys", 1000, stored(either_key), "enqueue claim find list_key sweep", "", DIRECT),
    Case("priorities", 1000, stored(lambda n: {"priority": n}), "claim next_ready list_ready", "", DIRECT),
    # CQ-08 allows a search for each priority that has waiting jobs.
    Case("priorities of delayed jobs", 200, stored(delayed_priority), "", "claim next_ready list_ready", DIRECT),
    Case("another tenant's backlog", 1000, backlog(tenant("busy")), CORE, OVERVIEWS, DIRECT),
    Case("the tenant's backlog", 1000, joining(tenant("busy")), "enqueue cancel status", "", DIRECT),
    Case("the serial key's backlog", 1000, joining({"serial_key": "busy"}), "enqueue cancel status", "", DIRECT),
    Case("queues", 200, making("make_queues"), "claim list_ready pause_and_resume controls", OVERVIEWS),
    Case("events", 3000, events, f"{ONE_STREAM} list_streams list_consumers notify"),
    Case("streams", 200, streams, "read delete_stream list_streams list_consumers", "inspect overview"),
    Case("consumers", 800, making("make_consumers", "events"), ONE_CONSUMER, CONSUMER_LISTS, (*DIRECT, COMMANDS)),
    Case("held locks", 100, making("make_locks"), "lock release_lock", "list_locks inspect"),
    Case("schedules", 100, making("make_schedules", item="@every 1000h"), ONE_SCHEDULE, "list_all_schedules inspect"),
    # The batch.
    Case("jobs in a batch", 30, batch(), "", f"{ENQUEUES} claim settle redrive_all purge run run_outbox"),
    Case("kept jobs in a batch", 1000, batch_of_queue_with("keep_done"), "", "claim", (RUST,)),
    Case("journaled jobs in a batch", 200, batch_of_queue_with("keep_journal"), "", "enqueue_many claim", DIRECT),
    Case("new unique keys in a batch", 100, batch(new("unique_key")), "", f"{ENQUEUES} claim", DIRECT),
    Case("idempotency keys in a batch", 100, batch(new("idempotency_key")), "", "enqueue_many claim", DIRECT),
    Case("skipped keys in a batch", 100, repeats("skip"), "", "enqueue_many", DIRECT),
    Case("replaced keys in a batch", 400, repeats("replace"), "", "enqueue_many", DIRECT),
    Case("postponed keys in a batch", 400, repeats("postpone"), "", "enqueue_many", DIRECT),
    Case("repeats of one key in a batch", 50, batch(one_replaced_key), "", ENQUEUES, DIRECT),
    Case("tenants in a batch", 50, batch(lambda p, n: tenant(f"{p}-{n}")), "", f"{ENQUEUES} claim", DIRECT),
    Case("one tenant's jobs in a batch", 30, batch(lambda p, _: tenant(p)), "", f"{ENQUEUES} run", DIRECT),
    Case("serial keys in a batch", 50, batch(new("serial_key")), "", f"{ENQUEUES} claim", DIRECT),
    Case("one serial key's jobs in a batch", 50, batch(lambda p, _: {"serial_key": p}), "", ENQUEUES, DIRECT),
    Case("priorities in a batch", 100, batch(lambda _, n: {"priority": n}), "", "enqueue_many claim", DIRECT),
    Case("events in a batch", 100, batch(), "", "publish_many read subscribe trim delete_stream consume"),
    Case("publishes in a transaction", 30, batch(), "", "publish_each", ("Python", "Node")),
    Case("publishes in a long transaction", 400, batch(), "", "publish_each", DIRECT),
    Case("streams in a transaction", 50, setting("streams", stream_names), "", "publish_each", DIRECT),
    Case("tiny events in a read", 10_000, batch(text_bytes=0), "", "read", ("Node",)),
    # The payload.
    Case("bytes of a payload", 30_000, setting("text", lambda size: "x" * size), "", WITH_PAYLOAD),
    Case("bytes of an event's key", 200, setting("key", lambda size: "k" * size), "", "publish", DIRECT),
    Case("failures of 100 kB for a slow hook", 20, batch(text_bytes=100_000), "", "fail"),
    # Workflows.
    Case("calls of a handler", 15, batch(), "", f"{' '.join(FLOW_SCRIPTS)} report save_in"),
    Case("steps of a job", 100, history("steps"), "signal send saved_step", "steps save_steps"),
    Case(
        "steps of a job that ends",
        30,
        history("steps"),
        "",
        "cancel redrive redrive_from delete_dead",
        (RUST, COMMANDS),
    ),
    Case("signals of a job", 100, history("signals"), "signal send", "", DIRECT),
    Case("children of a job", 100, history("children"), "signal", "children cancel", DIRECT),
    # Callers that wait.
    Case("waiters for a lock", 100, batch(), "", "lock_turns", (RUST,)),
    Case("a package's waiters for a lock", 15, batch(), "", "lock_turns", ("Python", "Node")),
    Case("listeners", 20, batch(), "", "listen"),
    Case("subscriptions for an event of 100 kB", 50, batch(text_bytes=100_000), "", "follow deliver"),
    Case("idle streams", 500, setting("streams", stream_names), "", "idle_subscriptions", ("Node",), (POSTGRES,)),
    Case("other followed streams", 100, setting("streams", stream_names), "deliver"),
    Case("publishers behind a transaction", 3, batch(), "begin_beside_publishers", "", (RUST,), (POSTGRES,)),
    # What a worker serves.
    Case("queues of a worker", 20, declared("queues"), "run step"),
    Case("consumers of a worker", 10, declared("consumers"), "run consume"),
    Case("queues and consumers of an idle worker", 20, declared("queues", "consumers"), "", "idle_worker", (RUST,)),
    Case("due schedules", 30, making("make_schedules", "plain", "@every 1s"), "", "fire_schedules", (RUST, COMMANDS)),
]
