"""Runs a handler inside the app's middleware (WORK-16)."""

import contextlib
import inspect
from collections.abc import Awaitable, Callable, Iterator, Sequence
from typing import Any

from ._errors import Fail, Retry, Snooze
from ._run import Interruption, Run, log


class JobInfo:
    """The job that a middleware surrounds."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self.id: int = run.job["id"]
        self.queue: str = run.job["queue"]
        self.attempt: int = run.job["attempt"]
        self.max_attempts: int = run.job["max_attempts"]
        self.payload: Any = run.job["payload"]
        self.trace_context: str | None = run.job["trace_context"]
        self.tenant: str | None = run.job.get("tenant")
        self.serial_key: str | None = run.job.get("serial_key")
        self.unique_key: str | None = run.job.get("unique_key")

    @property
    def interruption(self) -> Interruption | None:
        """Why the run was interrupted: `sleep`, `timeout`, or `ended` for other reasons such as a cancellation."""
        return self._run.interruption


Middleware = Callable[[JobInfo], Any]
"""Returns a context manager."""


def as_middleware(function: Callable[[JobInfo], Any]) -> Middleware:
    if inspect.iscoroutinefunction(function) or not callable(function):
        raise TypeError("a middleware must `yield` once, or return a context manager")
    if inspect.isasyncgenfunction(function):
        return contextlib.asynccontextmanager(function)
    return contextlib.contextmanager(function) if inspect.isgeneratorfunction(function) else function


def call(layers: Sequence[Middleware], job: JobInfo, handler: Callable[[], Any]) -> Any:
    if not layers:
        return handler()
    manager = layers[0](job)
    if hasattr(manager, "__aenter__") and not hasattr(manager, "__enter__"):
        manager = contextlib.nullcontext()
    outcome = _Outcome(job)
    with outcome.guard(), manager, outcome.record():
        outcome.result = call(layers[1:], job, handler)
    return outcome.result


async def acall(layers: Sequence[Middleware], job: JobInfo, handler: Callable[[], Awaitable[Any]]) -> Any:
    if not layers:
        return await handler()
    manager = layers[0](job)
    outcome = _Outcome(job)
    with outcome.guard():
        async with contextlib.AsyncExitStack() as stack:
            if hasattr(manager, "__aenter__"):
                await stack.enter_async_context(manager)
            else:
                stack.enter_context(manager)
            with outcome.record():
                outcome.result = await acall(layers[1:], job, handler)
    return outcome.result


class _Outcome:
    """Keeps one middleware from hiding the error of a run."""

    def __init__(self, job: JobInfo) -> None:
        self.result: Any = None
        self._job = job
        self._error: BaseException | None = None

    @contextlib.contextmanager
    def record(self) -> Iterator[None]:
        """Goes inside the middleware."""
        try:
            yield
        except BaseException as error:
            self._error = error
            raise

    @contextlib.contextmanager
    def guard(self) -> Iterator[None]:
        """Goes around the middleware."""
        try:
            yield
        except Exception as error:
            is_decision = isinstance(self._error, Exception) and isinstance(error, Fail | Retry | Snooze)
            if self._error is None or error is self._error or is_decision:
                raise
            log.exception("a middleware has failed after job %s of %s", self._job.id, self._job.queue)
        if self._error is not None:
            raise self._error
