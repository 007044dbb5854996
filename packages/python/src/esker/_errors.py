"""Errors, and the exceptions with which a task decides about its job."""

from ._options import Duration, seconds


class Error(Exception):
    """Esker has refused a call, or could not be reached."""


class JobFailed(Error):
    """The job whose result was asked for is dead."""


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
