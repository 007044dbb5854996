"""Tasks, and the handles of their jobs."""

import asyncio
import copy
import functools
import inspect
import json
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Generic, Literal, ParamSpec, Self, TypeVar, Unpack

from . import _sql
from ._arguments import Arguments
from ._channel import Body
from ._errors import Error, JobFailed
from ._options import Duration, JobOptions, RetryOn, TaskOptions, checked, plain
from ._run import refuse_if_interrupted
from ._tracing import traced

if TYPE_CHECKING:
    from ._app import App

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)


class Task(Generic[P, R_co]):
    """A function with a queue of the same name. A job's payload is a JSON object with its arguments by name."""

    def __init__(
        self, app: "App", function: Callable[P, R_co] | None, options: Mapping[str, Any], *, is_workflow: bool = False
    ) -> None:
        given = checked(options, TaskOptions)
        if function:
            functools.update_wrapper(self, function)
        self.name: str = given.pop("name", None) or getattr(function, "__name__", "")
        self._app, self._function, self._connection = app, function, None
        self._converts = bool(given.pop("convert", app._convert))
        self._arguments = Arguments(function, self._converts)
        self._is_async = inspect.iscoroutinefunction(function)
        self._is_workflow = is_workflow
        if self._is_async and "pool" in given:
            raise TypeError(f"the task {self.name} is asynchronous and runs on an event loop, so it takes no `pool`")
        self._is_threaded = given.pop("pool", None) == "threads"
        self._has_own_process = not (self._is_async or self._is_threaded)
        self._retry_on: RetryOn | None = given.pop("retry_on", None)
        if is_workflow:
            given.setdefault("attempts_per_step", True)
        elif given.get("strict_replay"):
            raise TypeError(f"the task {self.name} has `strict_replay`, which needs `@app.workflow`")
        self._options = {name: given.pop(name) for name in given.keys() & JobOptions.__optional_keys__}
        self._settings = given
        if "schedule" in given:
            self._payload((), {})
        elif "latest_only" in given:
            raise TypeError(f"the task {self.name} has `latest_only`, but no `schedule`")

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Calls the function here and now."""
        if not self._function:
            raise TypeError(f"another program runs the jobs of {self.name}")
        return self._function(*args, **kwargs)

    def using(self, connection: Any = None, **options: Unpack[JobOptions]) -> Self:
        """The same task with more options. With a connection, its jobs commit with that connection's transaction."""
        task = copy.copy(self)
        task._options = self._options | checked(options, JobOptions)
        task._connection = self._connection if connection is None else connection
        return task

    def enqueue(self, *args: P.args, **kwargs: P.kwargs) -> "JobHandle":
        return self.job(self._app._do(self._connection, *self._enqueueing(args, kwargs)))

    async def aenqueue(self, *args: P.args, **kwargs: P.kwargs) -> "JobHandle":
        return self.job(await self._app._ado(self._connection, *self._enqueueing(args, kwargs)))

    def enqueue_many(
        self, calls: Iterable[Mapping[str, Any]], *, options: Iterable[JobOptions] | None = None
    ) -> list[int]:
        """Enqueues a job for each mapping of arguments, all or none, and returns their ids in order.

        `options` has one entry for each job, which overrides the task's options.
        """
        app = self._app
        batch = self._batch(calls, options)
        if self._connection is None:
            return _ids(app._write("enqueue_jobs", batch))
        return _ids(_sql.run(self._connection, _sql.enqueue_many(**batch, now=app._now), app._schema))

    async def aenqueue_many(
        self, calls: Iterable[Mapping[str, Any]], *, options: Iterable[JobOptions] | None = None
    ) -> list[int]:
        app = self._app
        batch = self._batch(calls, options)
        if self._connection is None:
            return _ids(await asyncio.to_thread(app._write, "enqueue_jobs", batch))
        return _ids(await _sql.arun(self._connection, _sql.enqueue_many(**batch, now=app._now), app._schema))

    def job(self, id: int) -> "JobHandle":
        """The handle of a job that was enqueued earlier."""
        return JobHandle(self._app, self.name, id, self._arguments)

    def _enqueueing(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> tuple[str, Body, _sql.Operation | None]:
        payload = self._payload(args, kwargs)
        options = traced(self._options)
        body = {"queue": self.name, "payload": payload, "options": options}
        # Building the statement encodes the payload, which a call without a connection would do twice.
        operation = None if self._connection is None else _sql.enqueue(self.name, payload, options, self._app._now)
        return "enqueue", body, operation

    def _batch(self, calls: Iterable[Mapping[str, Any]], options: Iterable[JobOptions] | None) -> Body:
        refuse_if_interrupted()
        payloads = [{**arguments} for arguments in calls]
        if self._converts:
            payloads = [self._payload((), arguments) for arguments in payloads]
        else:
            # Checking a signature is slow, and depends only on the names.
            for names in {tuple(payload) for payload in payloads}:
                self._payload((), dict.fromkeys(names))
        if isinstance(options, Mapping):
            raise TypeError("`options` has one entry for each job; pass options for all jobs to `using`")
        shared = traced(self._options)
        merged = shared if options is None else [shared | checked(own, JobOptions) for own in options]
        return {"queue": self.name, "payloads": payloads, "options": merged}

    def _payload(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> dict[str, Any]:
        return self._arguments.encode(args, kwargs)

    def _spec(self) -> Body:
        spec = {"name": self.name, "blocking": self._has_own_process, **self._settings}
        spec |= {"threaded": self._is_threaded, "workflow": self._is_workflow}
        if "schedule" in spec:
            spec["schedule"] = {"spec": spec["schedule"], "payload": {}, "options": self._options}
            spec["schedule"]["latest_only"] = spec.pop("latest_only", False)
        return spec

    def _handle(self, payload: Any) -> Any:
        args, kwargs = self._arguments.decode(payload)
        assert self._function
        return self._function(*args, **kwargs)


@dataclass(frozen=True)
class Status:
    state: Literal["pending", "running", "done", "dead"]
    attempts: int
    last_error: str | None
    result: Any
    progress: Any = None
    """The last value that the job has passed to `report`."""


class JobHandle:
    """A job that was enqueued. Methods with a `connection` commit with its transaction."""

    def __init__(self, app: "App", queue: str, id: int, arguments: Arguments | None = None) -> None:
        self._arguments = arguments
        self._app, self._job, self.id = app, {"queue": queue, "id": id}, id

    def __repr__(self) -> str:
        return f"<job {self.id} of {self._job['queue']}>"

    def status(self) -> Status | None:
        """`None` if the job is not committed yet, was cancelled, or is done and its task has no `keep_done`."""
        found = self._app._channel().ask("status", self._job | {"progress": True})
        return Status(**found) if found else None

    def result(self, timeout: Duration | None = None) -> Any:
        """Waits for the job, and returns its result. The task needs `keep_done`. Raises `JobFailed` or `TimeoutError`."""
        pauses = _pauses(timeout)
        while (status := self._unless_failed(self.status())).state != "done":
            time.sleep(next(pauses))
        return self._decoded(status.result)

    async def aresult(self, timeout: Duration | None = None) -> Any:
        pauses = _pauses(timeout)
        while (status := self._unless_failed(await asyncio.to_thread(self.status))).state != "done":
            await asyncio.sleep(next(pauses))
        return self._decoded(status.result)

    def cancel(self, *, children: bool = False) -> bool:
        """Deletes the job, and interrupts it if it runs. Returns `False` if it has ended."""
        return bool(self._app._write("cancel", self._job | {"children": children}))

    def signal(self, name: str, value: Any = True, *, connection: Any = None) -> bool:
        """Answers the job's `wait`, now or later. Returns `False` if that is too late."""
        return bool(self._app._do(connection, *self._signalling("signal", "signal_job", name, value)))

    def send(self, name: str, value: Any = True, *, connection: Any = None) -> bool:
        """Answers the job's next `receive`. Returns `False` if the job is done or was cancelled."""
        return bool(self._app._do(connection, *self._signalling("send", "send_to_job", name, value)))

    async def asignal(self, name: str, value: Any = True, *, connection: Any = None) -> bool:
        return bool(await self._app._ado(connection, *self._signalling("signal", "signal_job", name, value)))

    async def asend(self, name: str, value: Any = True, *, connection: Any = None) -> bool:
        return bool(await self._app._ado(connection, *self._signalling("send", "send_to_job", name, value)))

    def _signalling(self, kind: str, function: str, name: str, value: Any) -> tuple[str, Body, _sql.Operation]:
        body = self._job | {"name": name, "value": value}
        return kind, body, _sql.signal(function, self.id, name, value, self._app._now)

    def _decoded(self, result: Any) -> Any:
        return self._arguments.decode_result(result) if self._arguments else result

    def _unless_failed(self, status: Status | None) -> Status:
        if status is None:
            raise Error(
                f"{self} is not stored: it is not committed, was cancelled, or its task needs `keep_done` to keep results"
            )
        if status.state == "dead":
            raise JobFailed(status.last_error)
        return status


def _ids(answer: str | list[int]) -> list[int]:
    return list(json.loads(answer)) if isinstance(answer, str) else answer


def _pauses(timeout: Duration | None) -> Iterator[float]:
    pause, end = 0.005, time.monotonic() + (float("inf") if timeout is None else plain(timeout))
    while (left := end - time.monotonic()) > 0:
        yield min(pause, left)
        pause = min(pause * 1.5, 0.5)
    raise TimeoutError("the job has not ended in time")
