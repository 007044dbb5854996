"""The lists of an app's jobs and run-time schedules (WORK-71, WORK-74)."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Literal, TypedDict, TypeVar, Unpack

from ._channel import Body, Channel, payload_of

if TYPE_CHECKING:
    from ._task import Task

T = TypeVar("T")

OUTBOX_PREFIX = "__alkstore_outbox:"

JobState = Literal["ready", "scheduled", "running", "dead", "done"]


class JobFilter(TypedDict, total=False):
    tenant: str
    key: str
    """A serial key or a unique key."""
    task: "Task[..., Any] | str"
    state: JobState | Iterable[JobState]


class ScheduleFilter(TypedDict, total=False):
    prefix: str
    """The start of the name."""
    task: "Task[..., Any] | str"


@dataclass(frozen=True, kw_only=True)
class ListedJob:
    """A job in a list. `app.queue(job.queue).job(job.id)` is its handle. Times are Unix times."""

    id: int
    task: str
    """The name of its task or outbox."""
    queue: str
    state: JobState
    payload: Any = field(repr=False)
    """The job's arguments by name, as JSON."""
    tenant: str | None
    serial_key: str | None
    unique_key: str | None
    attempts: int
    last_error: str | None
    progress: Any
    """The last value that the job has passed to `report`."""
    created_at: int
    run_at: int
    """The earliest time at which a pending job can start."""
    done_at: int | None


@dataclass(frozen=True, kw_only=True)
class JobCounts:
    """The jobs that match a filter, on all pages."""

    ready: int
    scheduled: int
    running: int
    dead: int
    done: int
    is_cut: bool
    """Counting has stopped at 10,000, so there may be more."""


@dataclass(frozen=True, kw_only=True)
class JobListing:
    jobs: list[ListedJob]
    counts: JobCounts
    next: int | None
    """The `after` of the next page, or `None` on the last one."""


@dataclass(frozen=True, kw_only=True)
class Schedule:
    name: str
    spec: str
    task: str
    """The name of its task or outbox."""
    queue: str
    payload: Any = field(repr=False)
    """The arguments of its jobs by name, as JSON."""
    next_at: int
    """A Unix time."""
    is_paused: bool
    latest_only: bool
    is_declared: bool
    """The schedule is part of a task's definition, and was not added at run time."""


class _ListingCalls:
    """The methods of `App` that list jobs, and that list and pause schedules."""

    _tasks: "dict[str, Task[..., Any]]"

    def jobs(
        self, *, after: int | None = None, limit: int = 100, oldest_first: bool = False, **filters: Unpack[JobFilter]
    ) -> JobListing:
        """A page of at most 1,000 jobs that match all filters, newest first. A `limit` of 0 only counts."""
        body = self._filters(filters, JobFilter)
        body |= {"after": after, "limit": limit, "oldest_first": oldest_first}
        _require(body, tenant=str, key=str, after=int, limit=int)
        if (state := body.pop("state", None)) is not None:
            body["states"] = [state] if isinstance(state, str) else list(state)

        page = self._channel().ask("list_jobs", body)
        jobs = [self._listed_job(job) for job in page["jobs"]]
        return JobListing(jobs=jobs, counts=_build(JobCounts, page["counts"]), next=page["next"])

    async def ajobs(
        self, *, after: int | None = None, limit: int = 100, oldest_first: bool = False, **filters: Unpack[JobFilter]
    ) -> JobListing:
        return await asyncio.to_thread(self.jobs, after=after, limit=limit, oldest_first=oldest_first, **filters)

    def schedules(
        self, *, after: str | None = None, limit: int = 100, **filters: Unpack[ScheduleFilter]
    ) -> list[Schedule]:
        """A page of at most 1,000 run-time schedules, by name. Pass the last name as `after` until a page is empty."""
        body = self._filters(filters, ScheduleFilter) | {"after": after, "limit": limit}
        _require(body, prefix=str, after=str, limit=int)
        return [self._listed_schedule(each) for each in self._channel().ask("list_schedules", body)]

    async def aschedules(
        self, *, after: str | None = None, limit: int = 100, **filters: Unpack[ScheduleFilter]
    ) -> list[Schedule]:
        return await asyncio.to_thread(self.schedules, after=after, limit=limit, **filters)

    def get_schedule(self, name: str) -> Schedule | None:
        found = self._channel().ask("get_schedule", {"name": name})
        return None if found is None else self._listed_schedule(found)

    async def aget_schedule(self, name: str) -> Schedule | None:
        return await asyncio.to_thread(self.get_schedule, name)

    def pause_schedule(self, name: str) -> bool:
        """Stops a schedule from firing, and returns whether it exists. It stays paused if it is replaced."""
        return bool(self._write("pause_schedule", {"name": name}))

    async def apause_schedule(self, name: str) -> bool:
        return await asyncio.to_thread(self.pause_schedule, name)

    def resume_schedule(self, name: str) -> bool:
        """Lets a schedule fire from its next time on, and returns whether it exists. Missed times get no job."""
        return bool(self._write("resume_schedule", {"name": name}))

    async def aresume_schedule(self, name: str) -> bool:
        return await asyncio.to_thread(self.resume_schedule, name)

    def _filters(self, filters: Mapping[str, Any], known: Any) -> Body:
        """`known` is one of the classes of filters."""
        for name, value in filters.items():
            if name not in known.__optional_keys__:
                raise TypeError(f"there is no filter {name!r}")
            # A missing customer must not select everybody's jobs.
            if value is None:
                raise TypeError(f"the filter {name} is None; leave it out to match everything")

        body = dict(filters)
        if "task" in body:
            body["queue"] = self._queue_of(body.pop("task"))
        return body

    def _queue_of(self, task: "Task[..., Any] | str") -> str:
        if not isinstance(task, str):
            if not isinstance(name := getattr(task, "name", None), str):
                raise TypeError(f"the filter task takes a task or its name, not {task!r}")
            return name
        is_outbox = task not in self._tasks and OUTBOX_PREFIX + task in self._tasks
        return OUTBOX_PREFIX + task if is_outbox else task

    def _listed_job(self, job: Body) -> ListedJob:
        return _build(ListedJob, job | {"payload": payload_of(job), "progress": payload_of(job, "progress_json")})

    def _listed_schedule(self, schedule: Body) -> Schedule:
        return _build(Schedule, schedule | {"payload": payload_of(schedule)})

    def _channel(self) -> Channel:
        raise NotImplementedError

    def _write(self, kind: str, body: Body) -> Any:
        raise NotImplementedError


def _require(body: Body, **types: type[str] | type[int]) -> None:
    """Names the argument, because a customer's id or a query string's cursor easily has the other type."""
    for name, wanted in types.items():
        if (value := body.get(name)) is not None and not isinstance(value, wanted):
            raise TypeError(f"{name} must be {'a text' if wanted is str else 'a whole number'}, not {value!r}")


def _build(record: type[T], fields: Body) -> T:
    """Ignores the fields that a later program adds."""
    return record(**{name: fields[name] for name in record.__annotations__})
