"""Running an app's jobs inside a test, with a clock that the test moves."""

import asyncio
import contextlib
import os
import secrets
import tempfile
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Self

from . import _sql, _url
from ._app import App
from ._channel import Connection, Message, value_of
from ._options import Duration, plain
from ._runner import Runner


def _with_new_schema(url: str) -> str:
    separator = "&" if "?" in url.rpartition("@")[2] else "?"
    return f"{url}{separator}schema=esker_test_{secrets.token_hex(8)}"


class Jobs:
    """While it is open, the app uses a new SQLite file and a clock that stands still. Its tasks run in this process.

    With `postgres`, it uses a new schema in that database instead, which is dropped at the end.
    `url` names a store that is used as it is. The app of Django's backend uses Django's test database.
    """

    def __init__(self, app: App, url: str | os.PathLike[str] | None = None, *, postgres: str | None = None) -> None:
        if url and postgres:
            raise TypeError("give either the `url` of a store, or the database for a new one in `postgres`")
        self._is_temporary = postgres is not None
        url = url if postgres is None else _with_new_schema(postgres)
        self._app, self._url, self._runner = app, url or app._test_url(), Runner(app)
        self._cleanup = contextlib.ExitStack()
        self._parent_folder: Path | None = None

    def __enter__(self) -> Self:
        app = self._app
        app.close()
        if self._is_temporary:
            self._hold_schema()
        self._before = (app._url, app._schema, app._write_lock)
        self._folder = tempfile.TemporaryDirectory(prefix="esker-test-", dir=self._parent_folder)
        app._use(self._url or Path(self._folder.name, "esker.db"))
        if not self._url:
            app._schema = _sql.UNREACHABLE
            app._test_thread = threading.current_thread()
        app._of_test = (self._runner.accept, "--manual-clock")
        self.advance(0)
        return self

    def __exit__(self, *_: object) -> None:
        app = self._app
        app.close()
        self._runner.close()
        app._url, app._schema, app._write_lock = self._before
        app._of_test = (None,)
        app._test_thread = None
        app._set_clock(None)
        self._folder.cleanup()
        self._cleanup.close()

    def _hold_schema(self) -> None:
        """A process of its own drops the schema, also if this one is killed."""
        assert self._url
        with contextlib.ExitStack() as stack:
            holder = Connection(_url.locate(self._url)[0], self._runner.accept, "--temporary", "--manual-clock")
            stack.callback(holder.close)
            holder.ask("advance", {"seconds": 0})
            self._cleanup = stack.pop_all()

    def run_ready(self) -> int:
        """Fires the schedules that are due, and runs jobs until none is ready. Returns the number of runs.

        Consumers get all their events, or stop at the one that fails. Each batch counts as a run.

        Like a worker's process, each call begins with the app's start hooks, and ends with its stop hooks.
        """
        answers: list[Message] = []

        def finish(answer: Message) -> None:
            answers.append(answer)
            self._runner.runs.put(None)

        self._runner.call_start_hooks()
        try:
            request = self._app._channel().open("run_ready", self._app._declaration() | {"failures": True}, finish)
            self._runner.run()
            self._runner.wait_for_cleanup()
        finally:
            self._runner.call_stop_hooks()
        request.forget()
        return int(value_of(answers[0]))

    async def arun_ready(self) -> int:
        """Like `run_ready`, but asynchronous tasks run on the caller's event loop, so they can share its connections.

        Synchronous tasks run in another thread.
        """
        self._runner.test_loop = asyncio.get_running_loop()
        try:
            return await asyncio.to_thread(self.run_ready)
        finally:
            self._runner.test_loop = None

    def advance(self, duration: Duration) -> None:
        """Moves the clock."""
        self._app._set_clock(self._app._channel().ask("advance", {"seconds": plain(duration)}))


with contextlib.suppress(ImportError):
    import pytest

    @pytest.fixture
    def esker_jobs(tmp_path: Path) -> Iterator[Callable[..., Jobs]]:
        """`esker_jobs(app)` gives the app a new SQLite file for this test. It takes the arguments of `Jobs`."""
        with contextlib.ExitStack() as stack:

            def open_jobs(app: App, url: str | os.PathLike[str] | None = None, *, postgres: str | None = None) -> Jobs:
                jobs = Jobs(app, url, postgres=postgres)
                jobs._parent_folder = tmp_path
                return stack.enter_context(jobs)

            yield open_jobs
