"""The run-time schedules of Django's tasks (WORK-76).

Tasks share their queues, so the store knows no task's options. A schedule therefore enqueues a *trigger*: a job whose
handler enqueues the task, with the options that the worker's code has at that time.
"""

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from django.db import connections, transaction

from .._channel import Body
from .._job import job
from ._results import changed

if TYPE_CHECKING:
    from .backend import Backend

TRIGGER = "esker.django.schedule"
"""Takes the place of a task's path in a trigger's payload."""

# Django's priorities end at 100, so a trigger overtakes its queue's backlog.
TRIGGER_PRIORITY = 101


def trigger_payload(call: Body, priority: int | None) -> Body:
    """`call` is the payload of the task's job. `priority` overrides the task's."""
    return {"task": TRIGGER, "args": [call], "kwargs": {"priority": priority}}


def call_of(payload: Any) -> Any:
    """The payload of the job that a trigger enqueues. Any other payload stays as it is."""
    match payload:
        case {"task": task, "args": [call]} if task == TRIGGER:
            return call
    return payload


def path_of(payload: Any, default: str) -> str:
    """The path of the task in a payload. The jobs of an outbox have none."""
    match payload:
        case {"task": str(path), "args": list(), "kwargs": dict()}:
            return path
    return default


def fire(backend: "Backend", task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], priority: int | None) -> None:
    """Enqueues the task in the transaction that finishes its trigger, so each firing gives one job."""
    trigger = job()
    task = changed(task, queue_name=trigger.queue, priority=task.priority if priority is None else priority)
    with transaction.atomic(using=backend.database):
        backend._enqueue(task, args, kwargs, is_scheduled=True)
        trigger.ack_in(connections[backend.database])
