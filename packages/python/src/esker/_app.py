"""An app: its store, its tasks and its locks."""

import asyncio
import contextlib
import os
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, NoReturn, ParamSpec, TypeVar, Unpack, overload

from . import _locks, _program, _sql, _url, _worker
from ._channel import Body, Channel, Connection, disown_all
from ._consumers import Batch, Consumer, ConsumerOptions
from ._failures import Failure
from ._listing import OUTBOX_PREFIX, _ListingCalls
from ._locks import Lock
from ._middleware import JobInfo, Middleware, as_middleware
from ._options import Duration, JobOptions, TaskOptions, refuse_constant_key, seconds
from ._run import current, refuse_if_interrupted
from ._streams import _StreamCalls
from ._task import Task
from ._write_lock import WriteLock

P = ParamSpec("P")
R = TypeVar("R")
M = TypeVar("M", bound=Callable[[JobInfo], object])
C = TypeVar("C", bound=Callable[[Batch], object])
H = TypeVar("H", bound=Callable[[Failure], object])
F = TypeVar("F", bound=Callable[[], object])

WORKFLOW_OPTIONS: TaskOptions = {"attempts_per_step": True}

_apps: "weakref.WeakSet[App]" = weakref.WeakSet()


class App(_StreamCalls, _ListingCalls):
    """`url` is the path of a SQLite file, or a URL such as `postgres://app@db/app`.

    Methods with a `connection` run SQL in its transaction. Without one, they use a process of the program `esker`.
    `capacity` is the number of asynchronous jobs that a worker's process runs at a time.
    `name` tells the app's schedules and settings from those of other apps in the store. `remove_undeclared` needs it.
    `threads` is the number of jobs with `pool="threads"` that a worker's process runs at a time.
    A worker replaces a process after `max_jobs_per_process` runs, or when a run leaves it with more than
    `max_memory_mib` of resident memory. Its running jobs finish first.
    `convert` is the default for the option of tasks with that name.
    `wait_for_worker` is the time for which a job waits for another worker if its arguments do not fit this one's task.
    """

    def __init__(
        self,
        url: str | os.PathLike[str],
        *,
        capacity: int = 100,
        name: str | None = None,
        threads: int = 100,
        max_jobs_per_process: int | None = None,
        max_memory_mib: int | None = None,
        convert: bool = False,
        wait_for_worker: Duration = 3600,
    ) -> None:
        limits = {"threads": threads, "max_jobs_per_process": max_jobs_per_process, "max_memory_mib": max_memory_mib}
        for option, limit in limits.items():
            if (limit is not None or option == "threads") and not (isinstance(limit, int) and limit > 0):
                raise ValueError(f"`{option}` must be a positive integer, not {limit!r}")
        self._wait_for_worker = seconds(wait_for_worker)
        if not 0 <= self._wait_for_worker < float("inf"):
            raise ValueError(f"`wait_for_worker` must be a finite duration of 0 or more, not {wait_for_worker!r}")
        self._threads = threads
        self._max_jobs_per_process = max_jobs_per_process
        self._max_memory_mib = max_memory_mib
        self._convert = convert
        self._middleware: list[Middleware] = []
        self._error_hooks: list[Callable[[Failure], object]] = []
        self._start_hooks: list[Callable[[], object]] = []
        self._stop_hooks: list[Callable[[], object]] = []
        self._name = name
        self._capacity = capacity
        self._tasks: dict[str, Task[..., Any]] = {}
        self._opened: Channel | None = None
        self._opening_locks: dict[object, threading.Lock] = {}
        self._of_test: tuple[Any, ...] = (None,)
        self._test_thread: threading.Thread | None = None
        """The thread of a test whose store no worker knows."""
        """What takes a test's jobs, and the flags of its process."""
        self._clock: int | None = None
        self._use(url)
        _apps.add(self)

    @overload
    def task(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    def task(self, function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> Any:
        """A decorator that makes a function a task. Its options apply to each job whose enqueuer omits them."""
        refuse_constant_key(options, "pass the key to `using` for each job")

        def register(function: Callable[P, R]) -> Task[P, R]:
            task = Task(self, function, options)
            if self._tasks.setdefault(task.name, task) is not task:
                raise ValueError(f"two tasks have the name {task.name!r}; give one of them another with `name=`")
            return task

        return register(function) if function else register

    @overload
    def workflow(self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def workflow(self, /, **options: Unpack[TaskOptions]) -> Callable[[Callable[P, R]], Task[P, R]]: ...
    def workflow(self, function: Callable[..., Any] | None = None, /, **options: Unpack[TaskOptions]) -> Any:
        """A task with steps. Each is retried on its own attempts, and only its last error reaches the function.

        That error is a `StepError`. It is saved, so each replay takes the same branch. Suspending the job runs no
        `except Exception`. It does run `finally`, up to the first call to Esker.
        """
        register = self.task(**WORKFLOW_OPTIONS | options)
        return register(function) if function else register

    def outbox(self, name: str, /, **options: Unpack[TaskOptions]) -> Callable[[Callable[P, R]], Task[P, R]]:
        """Like `task`, for the deliveries of an outbox, which Rust and SQL can enqueue too.

        By default, a delivery has 5 attempts, and a visibility timeout of 60 seconds.
        """
        if not isinstance(name, str):
            raise TypeError('an outbox needs a name, as in `@app.outbox("webhooks")`')
        return self.task(**options | {"name": OUTBOX_PREFIX + name})

    def consumer(self, stream: str, name: str, **options: Unpack[ConsumerOptions]) -> Callable[[C], C]:
        """A decorator for a function that gets the events of a stream as a `Batch`, in order, and saves each batch.

        Of all workers with this consumer, one is active. After an exception, the batch's events are retried one at a
        time, until the failing one succeeds or an operator skips it. Middleware and error hooks apply as to a task.
        """

        def register(function: C) -> C:
            consumer = Consumer(self, function, stream, name, options)
            if self._tasks.setdefault(consumer.name, consumer) is not consumer:
                raise ValueError(f"the consumer {name!r} of the stream {stream!r} has two functions")
            return function

        return register

    def middleware(self, function: M, /) -> M:
        """A decorator for a function that surrounds each run. The first one registered is the outermost.

        The function gets a `JobInfo`, and either yields once or returns a context manager. An asynchronous one
        surrounds only asynchronous tasks. Its exception fails the attempt, also after the `yield`, as when a commit
        fails. If the task has raised one too, that counts, unless the middleware raises `Fail`, `Retry` or `Snooze`.
        """
        self._middleware.append(as_middleware(function))
        return function

    def on_error(self, hook: H, /) -> H:
        """A decorator for a function that gets the `Failure` of each failed run, including timeouts and crashes.

        It runs once the failure is stored, outside of the run. It may be asynchronous. Its own errors are only logged.
        """
        self._error_hooks.append(hook)
        return hook

    def on_start(self, hook: F, /) -> F:
        """A decorator for a function that each process of a worker calls before its first job.

        An asynchronous one runs on the event loop of the tasks. If it fails, the process does not start.
        """
        self._start_hooks.append(hook)
        return hook

    def on_stop(self, hook: F, /) -> F:
        """Like `on_start`, for after the last job. The last one registered runs first, and errors are only logged.

        The hooks have three seconds together, and cannot call Esker.
        """
        self._stop_hooks.append(hook)
        return hook

    def queue(self, name: str, **options: Unpack[JobOptions]) -> Task[..., Any]:
        """A task that another program runs, perhaps in another language."""
        return Task(self, None, {"name": name, **options})

    def outbox_queue(self, name: str, **options: Unpack[JobOptions]) -> Task[..., Any]:
        """An outbox whose deliveries another program makes."""
        return self.queue(OUTBOX_PREFIX + name, **options)

    def work(self, *flags: str) -> NoReturn:
        """Replaces this process with a worker for the app, which must be in the main script. Flags are those of `esker worker`."""
        _worker.become_worker(self, _worker.main_script(self, sys._getframe(1)), flags)

    def migrate(self) -> None:
        """Creates or upgrades Esker's tables."""
        _program.run(self._url, "migrate")

    def remove_undeclared(self) -> list[str]:
        """Removes the app's stored schedules and settings that its tasks no longer have, and describes each.

        Import all tasks first, and call this once the workers of the previous deploy have stopped.
        """
        return list(self._write("remove_undeclared", self._declaration()))

    def unschedule(self, name: str, *, connection: Any = None) -> bool:
        """Removes a schedule of `Task.schedule`, and returns whether it existed. Its enqueued jobs stay."""
        return bool(self._do(connection, "unschedule", {"name": name}, _sql.remove_schedule(name)))

    async def aunschedule(self, name: str, *, connection: Any = None) -> bool:
        return bool(await self._ado(connection, "unschedule", {"name": name}, _sql.remove_schedule(name)))

    def close(self) -> None:
        """Ends the process that calls without a connection use. The next such call starts another."""
        with self._opening():
            if isinstance(opened := self._opened, Connection):
                self._opened = None
                opened.close()

    @contextlib.contextmanager
    def lock(self, name: str, *, ttl: Duration = 30, timeout: Duration | None = None) -> Iterator[Lock]:
        """Holds a lock across all processes. Raises `TimeoutError` if it stays taken, and `Error` at the end if it was lost."""
        self._before_write()
        with _locks.hold(self._channel(), self._write_lock, name, ttl, timeout) as lock:
            yield lock

    @contextlib.asynccontextmanager
    async def alock(self, name: str, *, ttl: Duration = 30, timeout: Duration | None = None) -> AsyncIterator[Lock]:
        """Like `lock`, but waits without blocking the event loop."""
        await asyncio.to_thread(self._before_write)
        async with _locks.ahold(self._channel(), self._write_lock, name, ttl, timeout) as lock:
            yield lock

    def _declaration(self) -> Body:
        return {"app": self._name, "queues": [task._spec() for task in self._tasks.values()]}

    def _use(self, url: str | os.PathLike[str]) -> None:
        self._url, self._schema = _url.locate(url)
        self._write_lock = WriteLock(self._url)

    @property
    def _now(self) -> int | None:
        """The time of a test's clock."""
        return self._clock

    def _set_clock(self, now: int | None) -> None:
        self._clock = now

    def _test_url(self) -> str | None:
        """The store of a test that names none, or `None` for a new one."""
        return None

    def _opening(self) -> threading.Lock:
        """gevent may replace `threading.Lock` after the app is created, and an earlier lock would block all greenlets."""
        return self._opening_locks.setdefault(threading.Lock, threading.Lock())

    def _channel(self) -> Channel:
        if (opened := self._opened) and opened.is_open():
            return opened
        with self._opening():
            if isinstance(self._opened, Connection) and not self._opened.is_open():
                self._opened.close()
                self._opened = None
            if not self._opened:
                self._opened = Connection(self._url, *self._of_test)
            return self._opened

    def _before_write(self) -> None:
        if run := current.get(None):
            run.before_write()
        self._write_lock.require_free(self._opened)

    def _do(self, connection: Any, kind: str, body: Body, operation: _sql.Operation | None) -> Any:
        if connection is not None:
            assert operation
            refuse_if_interrupted()
            return _sql.run(connection, operation, self._schema)
        return self._write(kind, body)

    def _write(self, kind: str, body: Body) -> Any:
        self._before_write()
        return self._channel().ask(kind, body)

    async def _ado(self, connection: Any, kind: str, body: Body, operation: _sql.Operation | None) -> Any:
        if connection is not None:
            assert operation
            refuse_if_interrupted()
            return await _sql.arun(connection, operation, self._schema)
        return await asyncio.to_thread(self._do, None, kind, body, operation)


def _after_fork() -> None:
    for app in _apps:
        app._opened, app._opening_locks = None, {}
    disown_all()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
