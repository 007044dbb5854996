"""The concurrent calls of an asynchronous handler: when its job may be suspended, and how they end (WORK-14, WORK-15)."""

import asyncio
import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, Any, NoReturn

from . import _awaiting
from ._channel import Message
from ._loop import Courier

if TYPE_CHECKING:
    from ._run import Run

# The seconds between two checks of a handler that keeps its job awake.
POLL_INTERVAL = 0.05

# The seconds in which the branches of a workflow may clean up. Esker kills a process five seconds after a `cancel`.
CLEANUP_TIMEOUT = 2


class Branches:
    """A branch is an asyncio task that makes calls."""

    def __init__(self, run: "Run", courier: Courier) -> None:
        self._run = run
        self._courier = courier
        has_root = run.async_task and run.async_task.get_loop() is courier.loop
        self._root = run.async_task if has_root else asyncio.current_task()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._working: dict[object, asyncio.Future[None]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._awake_since: tuple[int, float] | None = None
        """The number of answers when the handler was first seen at plain work, and the time."""
        self.answers: set[asyncio.Future[Message]] = set()
        self.is_closing = False

    def add(self, task: asyncio.Task[Any] | None) -> None:
        if task and task is not self._root and task not in self._tasks:
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    @contextlib.contextmanager
    def working(self) -> Iterator[None]:
        """Covers an attempt of a workflow's step until its value is saved."""
        task = asyncio.current_task()
        self._working[task] = self._courier.loop.create_future()
        try:
            yield
        finally:
            self._working.pop(task).set_result(None)

    @property
    def running_steps(self) -> int:
        return len(self._working)

    def keeps_awake(self) -> bool:
        """Whether suspending the job now would cut work off. If so, this arranges for another `idle`."""
        if self._timer:
            self._timer.cancel()
        run = self._run
        run.abandoned_work = None
        is_busy = bool(self._working) or self.is_closing
        if is_busy or not self._root or not self._has_plain_work(self._root):
            self._awake_since = None
            return is_busy
        loop = self._courier.loop
        if not self._awake_since or self._awake_since[0] != run.seen:
            self._awake_since = (run.seen, loop.time())
        # The work may itself depend on a wait, through an event or a queue.
        if loop.time() - self._awake_since[1] > run.runner.awake_limit:
            run.abandoned_work = _awaiting.stack(self._root)
            return False
        self._timer = loop.call_later(POLL_INTERVAL, self._courier.settle, run)
        return True

    async def finish_steps(self) -> None:
        """Waits until the running steps are saved, and lets no other begin."""
        self.is_closing = True
        if self._working:
            await asyncio.wait(self._working.values())

    async def park(self) -> NoReturn:
        """Holds a branch of a run that is ending, until it is cancelled."""
        task = asyncio.current_task()
        if task and not task.cancelling() and not self._run.has_ended:
            await self._courier.loop.create_future()
        raise asyncio.CancelledError

    async def close(self, finish_steps: bool) -> None:
        """Ends the branches that outlive a workflow's handler."""
        self.is_closing = True
        try:
            if finish_steps:
                await self.finish_steps()
        finally:
            for task in self._tasks:
                if not task.cancelling():
                    task.cancel()
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=CLEANUP_TIMEOUT)

    def _has_plain_work(self, root: asyncio.Task[Any]) -> bool:
        leaves = {future for future, is_leaf in _awaiting.reachable(root, self._tasks) if is_leaf}
        return not leaves <= self.answers
