"""Errors, and the exceptions with which a task decides about its job."""

from collections.abc import Sequence

from ._options import Duration, seconds


class Error(Exception):
    """Esker has refused a call, or could not be reached."""


class JobFailed(Error):
    """The job whose result was asked for is dead. In a `Failure`, it stands for an error that has no exception here."""


class JobTimeout(JobFailed):
    """The error of a `Failure` whose run has timed out."""


class StepError(Exception):
    """A step of a workflow has failed its last attempt. The first run and each replay get the same error.

    `type` is the class name of the original exception, and `causes` has a line for each of its causes. If this error
    leaves the handler, or one that was raised `from` it, the job is dead, and a redrive retries the step.

    With `fail_on_crash`, the type `OutcomeUnknown` means that the step's work may or may not have happened.
    """

    def __init__(self, step: str, type: str, message: str, stack: str = "", causes: Sequence[str] = ()) -> None:
        super().__init__(step, type, message)
        self.step = step
        self.type = type
        self.message = message
        self.stack = stack
        self.causes = tuple(causes)
        if stack:
            self.add_note(stack)

    def __str__(self) -> str:
        return f"the step {self.step!r} has failed with {self.type}: {self.message}"


class Fail(Exception):
    """Raise this to make the job dead without a retry. Name a `step` if its value is wrong: a signal can then correct it."""

    def __init__(self, message: str, *, step: str | None = None) -> None:
        super().__init__(message)
        self.step = step


class Retry(Exception):
    """Raise this to retry the job after `delay` instead of its back-off. Any other exception retries it too."""

    def __init__(self, message: str, *, delay: Duration | None = None) -> None:
        super().__init__(message)
        self.delay = None if delay is None else seconds(delay)


class Snooze(Exception):
    """Raise this to run the job again after `delay`, without using an attempt."""

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self.delay = seconds(delay)


class Interrupted(BaseException):
    """Ends a synchronous run whose job sleeps, was cancelled or has timed out. Do not catch it."""
