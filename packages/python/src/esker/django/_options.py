"""Esker's options for one of Django's tasks."""

import inspect
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar, Unpack

from .._options import Duration, JobOptions, checked, refuse_constant_key

T = TypeVar("T")

KEY_ADVICE = "use `@options(idempotency_key_from=...)`"

KEY_FUNCTIONS = ("idempotency_key_from", "unique_key_from", "serial_key_from", "tenant_from")


class Options(JobOptions, total=False):
    timeout: Duration
    retry_on: tuple[type[BaseException], ...]
    workflow: bool
    """Marks a task with steps, as `App.workflow` does."""
    strict_replay: bool
    """With `False`, a job continues if the code no longer matches its saved steps."""
    idempotency_key_from: Callable[..., str | None]
    """Gets the task's arguments, including defaults, and returns the job's idempotency key or `None`."""
    unique_key_from: Callable[..., str | None]
    serial_key_from: Callable[..., str | None]
    tenant_from: Callable[..., str | None]
    """The same for the tenant. It needs a `tenant_limit`."""


def options(**given: Unpack[Options]) -> Callable[[T], T]:
    """A decorator that overrides the backend's `OPTIONS` for one task. Other backends ignore it.

    It goes above or below `@task`, and takes the keys of `Options`, such as `timeout`, `workflow` and `max_attempts`.
    """
    if "priority" in given:
        raise TypeError("pass `priority` to Django's `@task`")
    refuse_constant_key(given, KEY_ADVICE)

    functions = {name: value for name, value in given.items() if name in KEY_FUNCTIONS and value is not None}
    for name, value in functions.items():
        if not callable(value):
            raise TypeError(f"the option {name} must be a function, not {value!r}")
    valid = checked({name: value for name, value in given.items() if name not in functions}, Options) | functions

    def decorate(task: T) -> T:
        function: Any = getattr(task, "func", task)
        function._esker_options = getattr(function, "_esker_options", {}) | valid
        return task

    return decorate


def options_of(task: Any) -> dict[str, Any]:
    return getattr(task.func, "_esker_options", {})


def derived_options(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any], *, is_scheduled: bool) -> dict[str, Any]:
    """The options that are functions of the task's arguments."""
    functions = {name: function for name, function in options_of(task).items() if name in KEY_FUNCTIONS}
    # A schedule repeats its arguments, so only its first job would run.
    if is_scheduled:
        functions.pop("idempotency_key_from", None)
    if not functions:
        return {}
    args, kwargs = with_defaults(task, args, kwargs)
    derived = {name.removesuffix("_from"): function(*args, **kwargs) for name, function in functions.items()}
    return checked(derived, JobOptions)


def with_defaults(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[list[Any], dict[str, Any]]:
    """Adds the task's defaults to the arguments of `enqueue`, by name where the signature allows that."""
    positional = list(args)
    named = dict(kwargs)
    filled = len(args) + (1 if task.takes_context else 0)

    for position, parameter in enumerate(inspect.signature(task.func).parameters.values()):
        is_filled = position < filled and parameter.kind != parameter.KEYWORD_ONLY
        if is_filled or parameter.default is parameter.empty:
            continue
        if parameter.kind == parameter.POSITIONAL_ONLY:
            positional.append(parameter.default)
        else:
            named.setdefault(parameter.name, parameter.default)
    return positional, named
