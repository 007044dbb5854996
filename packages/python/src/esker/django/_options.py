"""Esker's options for one of Django's tasks."""

from collections.abc import Callable
from typing import Any, TypeVar, Unpack

from .._options import Duration, JobOptions, checked

T = TypeVar("T")


class Options(JobOptions, total=False):
    timeout: Duration
    retry_on: tuple[type[BaseException], ...]
    idempotency_key_from: Callable[..., str | None]
    """Gets the arguments of `enqueue`, and returns the job's idempotency key, or `None` for no key."""


def options(**given: Unpack[Options]) -> Callable[[T], T]:
    """A decorator that overrides the backend's `OPTIONS` for one task. Other backends ignore it.

    It goes above or below `@task`, and takes `timeout`, `retry_on` and the options of a job, such as `max_attempts`.
    """
    if "priority" in given:
        raise TypeError("pass `priority` to Django's `@task`")

    key_from = given.pop("idempotency_key_from", None)
    valid = checked(given, Options)
    if key_from is not None:
        if not callable(key_from):
            raise TypeError(f"the option idempotency_key_from must be a function, not {key_from!r}")
        valid["idempotency_key_from"] = key_from

    def decorate(task: T) -> T:
        function: Any = getattr(task, "func", task)
        function._esker_options = getattr(function, "_esker_options", {}) | valid
        return task

    return decorate


def options_of(task: Any) -> dict[str, Any]:
    return getattr(task.func, "_esker_options", {})
