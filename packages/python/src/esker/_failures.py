"""Passes failed runs to the app's logger and error hooks (WORK-16)."""

import inspect
import logging
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import InitVar, dataclass
from typing import TYPE_CHECKING, Any, Literal

from . import _tracing
from ._channel import Body, payload_of
from ._errors import JobFailed, JobTimeout
from ._run import log


@dataclass(frozen=True, kw_only=True)
class Failure:
    """A run that has failed, as an `App.on_error` hook gets it."""

    job_id: int
    queue: str
    attempt: int
    max_attempts: int
    dead: bool
    """Whether the job will not run again unless it is redriven."""
    cause: Literal["handler", "timeout", "crash", "expired", "esker", "suspended"]
    """`suspended` uses no attempt: the job was suspended although its handler awaited work outside of steps."""
    error: BaseException
    """The handler's exception if this process has it, and otherwise a `JobTimeout` or a `JobFailed`."""
    message: str
    """The error as the store has it."""
    stack: str | None
    """Where the handler was at its timeout."""
    trace_context: str | None
    consumer: str | None = None
    """The name of the consumer, if a batch has failed. `job_id` is then the offset of its first event, `queue` is
    `NAME@STREAM`, and `max_attempts` is 0."""
    if TYPE_CHECKING:
        payload: Any = None
        """The job's arguments by name, as JSON. They may be private, so `repr` and `asdict` leave them out."""
    else:
        payload: InitVar[Any] = None

        def __post_init__(self, payload: Any) -> None:
            object.__setattr__(self, "payload", payload)


def failure_of(report: Body, error: BaseException | None) -> Failure:
    """Reads the message `failed`."""
    if error is None or report["cause"] != "handler":
        error = (JobTimeout if report["cause"] == "timeout" else JobFailed)(report["error"])
        if report["stack"]:
            error.add_note(f"The task was at:\n{report['stack']}")
    payload: Any = payload_of(report) if "payload_json" in report else report.get("payload")
    return Failure(
        job_id=report["id"],
        queue=report["queue"],
        attempt=report["attempt"],
        max_attempts=report["max_attempts"],
        dead=report["state"] == "dead",
        cause=report["cause"],
        error=error,
        message=report["error"],
        stack=report["stack"],
        trace_context=report["trace_context"],
        consumer=payload["consumer"] if report["max_attempts"] == 0 else None,
        payload=payload,
    )


def announce(
    failure: Failure, hooks: Iterable[Callable[[Failure], object]], wait: Callable[[Awaitable[Any]], object]
) -> None:
    """Logs a failure and calls the hooks. `wait` runs an asynchronous hook to its end."""
    if _tracing.needs_span(failure.trace_context):
        _tracing.attach(failure.trace_context)
    for hook in (_log, *hooks):
        try:
            if inspect.isawaitable(result := hook(failure)):
                wait(result)
        except Exception:  # noqa: BLE001 - the other hooks still run
            log.exception("an error hook has failed for job %s of %s", failure.job_id, failure.queue)


def _log(failure: Failure) -> None:
    if failure.consumer is not None:
        _log_batch(failure)
        return
    outcome = "was suspended in" if failure.cause == "suspended" else "has failed in"
    log.log(
        logging.ERROR if failure.dead else logging.WARNING,
        "job %s of %s %s attempt %s of %s",
        failure.job_id,
        failure.queue,
        "is dead after" if failure.dead else outcome,
        failure.attempt,
        failure.max_attempts,
        exc_info=failure.error,
        extra={"esker_job_id": failure.job_id, "esker_queue": failure.queue, "esker_cause": failure.cause},
    )


def _log_batch(failure: Failure) -> None:
    first, last = failure.payload["first_offset"], failure.payload["last_offset"]
    log.warning(
        "the consumer %s has failed at %s, in attempt %s",
        failure.queue,
        f"event {first}" if first == last else f"events {first} to {last}",
        failure.attempt,
        exc_info=failure.error,
        extra={"esker_queue": failure.queue, "esker_cause": failure.cause},
    )
