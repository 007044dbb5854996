"""Background jobs, workflows, streams and locks in your SQLite or PostgreSQL database."""

from ._app import App
from ._consumers import Batch
from ._errors import Error, Fail, Interrupted, JobFailed, JobTimeout, Retry, Snooze, StepError
from ._events import Event
from ._failures import Failure
from ._job import AsyncJob, Child, Job, Joined, Winner, async_job, job
from ._listing import JobCounts, JobFilter, JobListing, ListedJob, Schedule, ScheduleFilter
from ._locks import Lock
from ._middleware import JobInfo
from ._options import JobOptions, TaskOptions
from ._sql import prepare_sqlite
from ._streams import AsyncListener, Listener
from ._subscriptions import AsyncSubscription, Subscription
from ._task import JobHandle, Status, Task

__all__ = [
    "App",
    "AsyncJob",
    "AsyncListener",
    "AsyncSubscription",
    "Batch",
    "Child",
    "Error",
    "Event",
    "Fail",
    "Failure",
    "Interrupted",
    "Job",
    "JobCounts",
    "JobFailed",
    "JobFilter",
    "JobHandle",
    "JobInfo",
    "JobListing",
    "JobOptions",
    "JobTimeout",
    "Joined",
    "ListedJob",
    "Listener",
    "Lock",
    "Retry",
    "Schedule",
    "ScheduleFilter",
    "Snooze",
    "Status",
    "StepError",
    "Subscription",
    "Task",
    "TaskOptions",
    "Winner",
    "async_job",
    "job",
    "prepare_sqlite",
]
