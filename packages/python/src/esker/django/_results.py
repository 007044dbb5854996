"""Builds Django's results, and reads them on Django's connection, which also sees the jobs of its open transaction."""

import json
import re
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, NamedTuple

from django.conf import settings

from .. import _sql
from .._errors import Error
from ._tasks import import_task, part_for

if TYPE_CHECKING:
    from .backend import Backend

STATUSES = {"pending": "READY", "running": "RUNNING", "done": "SUCCESSFUL", "dead": "FAILED"}

START_SIGNAL = "(start of attempt {})"
"""A job that has ended keeps its signals, but not the time of its claim. A step would reset `attempts_per_step`."""

WAIT_NOTE = "may wait for another worker until "
"""The start of the last error of a job that a worker has declined. No attempt has failed with it."""

QUERY = """
SELECT s.queue, s.state, s.payload, s.attempts, s.created_at, s.ended_at, s.last_error, s.result, j.*, starts.*
FROM (SELECT * FROM {status}) s, (
    SELECT priority, run_at FROM {prefix}jobs WHERE id = %(id)s
    UNION ALL SELECT priority, run_at FROM {prefix}dead_jobs WHERE id = %(id)s
    UNION ALL SELECT priority, run_at FROM {prefix}done_jobs WHERE id = %(id)s
) j, (
    SELECT min(created_at), max(created_at) FROM {prefix}job_steps WHERE job_id = %(id)s AND name LIKE %(starts)s
) starts"""
QUERIES = {
    "sqlite": QUERY.format(prefix="esker_", status="esker_job_status WHERE id = %(id)s"),
    "postgresql": QUERY.format(prefix="esker.", status="esker.job_status(%(id)s)"),
}


class StoredJob(NamedTuple):
    id: int
    queue: str
    state: str
    payload: bytes
    attempts: int
    created_at: int
    ended_at: int | None
    last_error: str | None
    result: str | None
    priority: int
    run_at: int
    first_start: int | None
    last_start: int | None

    def to_result(self, backend: "Backend") -> Any:
        call = json.loads(bytes(self.payload))
        # Retries and sleeps move `run_at`.
        is_deferred = not self.attempts and self.first_start is None and self.run_at > self.created_at
        error = None if (self.last_error or "").startswith(WAIT_NOTE) else self.last_error
        task = changed(
            import_task(call["task"]),
            backend=backend.alias,
            queue_name=self.queue,
            priority=self.priority,
            run_after=to_time(self.run_at) if is_deferred else None,
        )
        return changed(
            new_result(task, self.state, call["args"], call["kwargs"], self.attempts, to_time(self.created_at)),
            id=backend.result_id(self.id),
            started_at=to_time(self.first_start),
            last_attempted_at=to_time(self.last_start),
            finished_at=to_time(self.ended_at),
            errors=[_task_error(task, error)] if error else [],
            _return_value=self._return_value(),
        )

    def _return_value(self) -> Any:
        match json.loads(self.result or "null"):
            case {"(failed)": {"message": reason}}:
                raise Error(f"job {self.id} has no stored result: {reason}")
            case value:
                return value


def read_job(connection: Any, id: int) -> StoredJob | None:
    with _sql.explained(), connection.cursor() as cursor:
        cursor.execute(QUERIES[connection.vendor], {"id": id, "starts": START_SIGNAL.format("%")})
        row = cursor.fetchone()
    return StoredJob(id, *row) if row else None


def new_result(task: Any, state: str, args: Any, kwargs: Any, attempts: int, enqueued_at: datetime | None) -> Any:
    """A result without an id."""
    base = part_for(task, "base")
    return base.TaskResult(
        task=task,
        id="",
        status=base.TaskResultStatus[STATUSES[state]],
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=["esker"] * attempts,
        enqueued_at=enqueued_at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
    )


def changed(frozen: Any, **fields: Any) -> Any:
    """A copy of a task or a result. It is not validated, because an operator can give a job any priority."""
    duplicate = object.__new__(type(frozen))
    for name in frozen.__dataclass_fields__:
        object.__setattr__(duplicate, name, fields.get(name, getattr(frozen, name)))
    return duplicate


def to_time(seconds: int | None) -> datetime | None:
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC if settings.USE_TZ else None)


def _task_error(task: Any, text: str) -> Any:
    named = re.match(r"[\w.]+\.\w+(?=: )", text)
    path = named[0] if named else "esker.JobFailed"
    return part_for(task, "base").TaskError(exception_class_path=path, traceback=text)
