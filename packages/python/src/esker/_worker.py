"""Running jobs: in the processes of `esker worker`, or in a test."""

import asyncio
import atexit
import contextlib
import importlib
import os
import signal
import sqlite3
import sys
import threading
import time
import weakref
from collections.abc import Sequence
from queue import SimpleQueue
from typing import TYPE_CHECKING, Any, NoReturn
from urllib.parse import unquote

from . import _program, _sql
from ._channel import Body, Channel
from ._errors import Error, Fail, Interrupted, Retry
from ._run import Run, current

if TYPE_CHECKING:
    from ._app import App

PROTOCOL = 1

# The asynchronous jobs that one process runs at a time.
CAPACITY = 100

# The seconds in which a process must exit once Esker has gone.
EXIT = 2

_is_orphan = threading.Event()


class Runner:
    """Runs synchronous jobs in the thread that calls `run`, and asynchronous ones on an event loop beside it."""

    def __init__(self, app: "App") -> None:
        self.app = app
        self.runs: SimpleQueue[Run | None] = SimpleQueue()
        self.running: Run | None = None
        self.connections: weakref.WeakSet[sqlite3.Connection] = weakref.WeakSet()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def specs(self) -> list[Body]:
        return [task._spec() for task in self.app._tasks.values()]

    def accept(self, channel: Channel, tag: str, job: Body) -> None:
        run, task = Run(self.app, channel, tag, job), self.app._tasks.get(job["queue"])
        if not task:
            run.end(error=Retry(f"this process has no task {job['queue']!r}"))
        elif task._is_async:
            self._event_loop().call_soon_threadsafe(self._start, run)
        else:
            self.runs.put(run)

    def run(self) -> None:
        """Runs jobs until `runs` has `None`."""
        while run := self.runs.get():
            run.before_write = self._refuse_open_transaction
            run.interrupt = self.interrupt
            token, result, error = current.set(run), None, None
            try:
                try:
                    self.running = run
                    if run.is_cancelled:
                        raise Interrupted
                    result = self.app._tasks[run.job["queue"]]._handle(run.job["payload"])
                finally:
                    self.running = None
            except BaseException as raised:  # noqa: BLE001 - each one ends the job
                error = raised
            current.reset(token)
            self.running = None
            if self.roll_back() and error is None:
                error = Fail("the task has left a transaction open on the SQLite file, which was rolled back")
            run.end(result, error)
            if isinstance(error, KeyboardInterrupt):
                raise error

    def interrupt(self) -> None:
        """Only a worker can interrupt a handler."""

    def roll_back(self) -> bool:
        """A transaction that a task has left open would keep Esker from ending its job. Returns whether there was one."""
        connections = self._open_transactions()
        for connection in connections:
            with contextlib.suppress(sqlite3.ProgrammingError):
                connection.execute("ROLLBACK")
        return bool(connections)

    def close(self) -> None:
        if self._loop:
            self._loop.call_soon_threadsafe(self._loop.stop)

    def _refuse_open_transaction(self) -> None:
        if self._open_transactions():
            raise Fail(
                "the task has a transaction open on the SQLite file, and Esker would wait for it; "
                "commit first, or pass the connection, as to `job.save_in`"
            )

    def _open_transactions(self) -> list[sqlite3.Connection]:
        found = []
        for connection in list(self.connections):
            # It may be closed.
            with contextlib.suppress(sqlite3.ProgrammingError):
                # With `autocommit=False`, there is always a transaction, which holds no lock until it is used.
                if connection.in_transaction and getattr(connection, "autocommit", -1) is not False:
                    found.append(connection)
        return found

    def _event_loop(self) -> asyncio.AbstractEventLoop:
        if not self._loop:
            loop = self._loop = asyncio.new_event_loop()
            threading.Thread(target=lambda: (loop.run_forever(), loop.close()), name="esker-loop", daemon=True).start()
        return self._loop

    def _start(self, run: Run) -> None:
        task = asyncio.create_task(self._run_async(run))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _run_async(self, run: Run) -> None:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task
        current.set(run)
        run.interrupt = lambda: loop.call_soon_threadsafe(task.cancel)
        try:
            if run.is_cancelled:
                raise Interrupted
            result = await self.app._tasks[run.job["queue"]]._handle(run.job["payload"])
        except BaseException as error:  # noqa: BLE001 - each one ends the job
            run.end(error=error)
        else:
            run.end(result)


class Worker(Runner):
    """A process of `esker worker`."""

    def interrupt(self) -> None:
        main = threading.main_thread().ident
        assert main
        signal.pthread_kill(main, signal.SIGUSR1)

    def on_interrupt(self, *_: object) -> None:
        run = self.running
        is_unwinding = isinstance(sys.exception(), Interrupted)
        if run and run.is_cancelled and run.channel.writer != threading.get_ident() and not is_unwinding:
            self.running = None
            raise Interrupted


def become_worker(app: "App", target: str, flags: Sequence[str]) -> NoReturn:
    if _program.WORKER in os.environ:
        raise Error(
            "`app.work()` belongs under `if __name__ == '__main__':`, because each process of the worker loads the script"
        )
    if not app._tasks:
        raise Error("the app has no tasks; import their modules where you create it")
    app.close()
    sys.stdout.flush()
    sys.stderr.flush()
    command = [_program.find(), "worker", *flags, "--exec", sys.executable, "-m", "esker", "process", target]
    os.execve(command[0], command, _program.environment(app._url))


def main_script(app: "App") -> str:
    """The target with which `load` finds an app of the main script."""
    main = sys.modules["__main__"]
    names = [name for name, value in vars(main).items() if value is app]
    place = main.__spec__.name if main.__spec__ else getattr(main, "__file__", None)
    if not names or not place:
        raise Error("the app must be a global of the main script; or run `python -m esker worker MODULE`")
    return f"{place}:{names[0]}"


def load(target: str) -> "App":
    """Finds the app `NAME` in `MODULE:NAME` or `FILE.py:NAME`. The name is `app` by default."""
    place, _, name = target.rpartition(":") if ":" in target else (target, "", "app")
    if place.endswith(".py") or os.sep in place:
        folder, file = os.path.split(os.path.abspath(place))
        sys.path.insert(0, folder)
        place = file.removesuffix(".py")
    app = getattr(importlib.import_module(place), name, None)
    if callable(app):
        app = app()
    if not hasattr(app, "_tasks"):
        raise Error(f"{place} has no `esker.App` named `{name}`; name yours as in {place}:NAME")
    return app  # type: ignore[return-value]


def serve(target: str) -> None:
    """The life of a process of `esker worker`."""
    socket = os.dup(0)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    # Service managers signal all processes, and Esker decides how long jobs may go on.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: None)
    # It comes after the app's own handlers.
    atexit.register(_end_group)
    connections = _track_sqlite_connections()
    app = load(target)
    del os.environ[_program.WORKER]
    worker = Worker(app)
    worker.connections = connections
    signal.signal(signal.SIGUSR1, worker.on_interrupt)
    app.close()
    channel = app._opened = Channel(socket, socket, worker.accept)
    threading.Thread(target=_end_with, args=(channel, worker), name="esker-end", daemon=True).start()
    channel.open("hello", {"version": PROTOCOL, "capacity": CAPACITY, "queues": worker.specs()}).forget()
    worker.run()


def _end_with(channel: Channel, worker: Worker) -> None:
    channel.has_ended.wait()
    _is_orphan.set()
    worker.runs.put(None)
    time.sleep(EXIT)
    _end_group()


def _end_group() -> None:
    """If Esker was killed, nobody else would end this process and its children."""
    if _is_orphan.is_set():
        os.killpg(0, signal.SIGKILL)


def _track_sqlite_connections() -> weakref.WeakSet[sqlite3.Connection]:
    """Prepares the app's connections to the store's file, and notes them, to find a task that would wait for itself."""
    tracked, connect = weakref.WeakSet[sqlite3.Connection](), sqlite3.connect
    url = os.environ.get("ESKER_STORE", "")
    store = unquote(url.removeprefix("sqlite:").partition("?")[0])

    class Tracked(sqlite3.Connection):
        """Unlike its base, this class takes weak references."""

    def connect_and_track(database: Any, *args: Any, **kwargs: Any) -> sqlite3.Connection:
        is_store = os.path.realpath(os.fsdecode(database)) == store
        # The fifth of the other arguments is the factory.
        defaults: dict[str, Any] = {"factory": Tracked} if is_store and len(args) < 5 else {}
        connection: sqlite3.Connection = connect(database, *args, **defaults | kwargs)
        if isinstance(connection, Tracked):
            _sql.prepare_sqlite(connection)
            tracked.add(connection)
        return connection

    if url.startswith("sqlite:"):
        sqlite3.connect = sqlite3.dbapi2.connect = connect_and_track  # type: ignore[assignment]
    return tracked
