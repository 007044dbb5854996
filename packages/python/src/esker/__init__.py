"""Background jobs, workflows, streams and locks in your SQLite or PostgreSQL database."""

from ._app import App, Event, Listener, Lock
from ._errors import Error, Fail, Interrupted, JobFailed, Retry, Snooze
from ._job import AsyncJob, Child, Job, Joined, async_job, job
from ._options import JobOptions, TaskOptions
from ._sql import prepare_sqlite
from ._task import JobHandle, Status, Task

__all__ = [
    "App",
    "AsyncJob",
    "Child",
    "Error",
    "Event",
    "Fail",
    "Interrupted",
    "Job",
    "JobFailed",
    "JobHandle",
    "JobOptions",
    "Joined",
    "Listener",
    "Lock",
    "Retry",
    "Snooze",
    "Status",
    "Task",
    "TaskOptions",
    "async_job",
    "job",
    "prepare_sqlite",
]
