"""Holding a lock while a block runs. The program `esker` waits for it, renews it and releases it."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextvars import ContextVar
from typing import Any

from ._channel import Channel, Message, Request
from ._errors import Error, Interrupted
from ._options import Duration, plain
from ._run import current, outer_step
from ._write_lock import WriteLock


class Lock:
    """A lock that Esker renews. Pass `fence` to what the lock guards, so that it can refuse an earlier holder."""

    def __init__(self, name: str, request: Request, fence: int) -> None:
        self._name, self._request, self.fence = name, request, fence
        self._is_released = False
        self._holder = _caller()

    @property
    def is_held(self) -> bool:
        return not self._is_released and self._request.answers.empty()

    def _release(self, write_lock: WriteLock, *, blocks: bool) -> bool:
        """Begins the release, and returns whether to wait for its answer.

        It cannot finish while this process has a SQLite transaction open, as in `with db, app.lock(…)` (WORK-48).
        """
        is_held = self._request.answers.empty()
        needs_answer = not (is_held and write_lock.is_held_here())
        self._request.close(blocks=blocks and is_held and needs_answer)
        return needs_answer


_enclosing: ContextVar[tuple[Lock, ...]] = ContextVar("esker.locks", default=())
"""The locks in whose blocks the caller has started. Some may be released by now."""


def is_under_lock() -> bool:
    return any(not lock._is_released for lock in _enclosing.get())


def _caller() -> object:
    """The task or the thread. One that a lock's block has started may wait for that lock, unlike the block itself."""
    return asyncio.current_task() if asyncio._get_running_loop() else threading.get_ident()


@contextlib.contextmanager
def hold(channel: Channel, write_lock: WriteLock, name: str, ttl: Duration, timeout: Duration | None) -> Iterator[Lock]:
    # An interrupted run reads the answers of its locks itself.
    blocks = current.get(None) is None
    with _requesting(channel, name, ttl, timeout, blocks=blocks) as request:
        with _holding(name, request) as lock:
            yield lock
        if lock._release(write_lock, blocks=blocks):
            _require_held(name, request)


@contextlib.asynccontextmanager
async def ahold(
    channel: Channel, write_lock: WriteLock, name: str, ttl: Duration, timeout: Duration | None
) -> AsyncIterator[Lock]:
    loop = asyncio.get_running_loop()
    answered = asyncio.Semaphore(0)

    def wake() -> None:
        # The loop may be closed.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(answered.release)

    with _requesting(channel, name, ttl, timeout, wake) as request:
        await answered.acquire()
        with _holding(name, request) as lock:
            yield lock
        if lock._release(write_lock, blocks=False):
            await answered.acquire()
            _require_held(name, request)


@contextlib.contextmanager
def _requesting(
    channel: Channel,
    name: str,
    ttl: Duration,
    timeout: Duration | None,
    wake: Callable[[], None] = lambda: None,
    *,
    blocks: bool = False,
) -> Iterator[Request]:
    enclosing = (lock for lock in _enclosing.get() if lock._name == name and lock._request.channel is channel)
    if timeout is None and any(lock.is_held and lock._holder == _caller() for lock in enclosing):
        raise Error(f"the caller holds the lock {name!r} already, and would wait for itself; take it only once")
    request = channel.new_request()

    def receive(answer: Message) -> None:
        request.answers.put(answer)
        wake()

    body = {"name": name, "ttl": plain(ttl), "seconds": plain(timeout)}
    run = current.get(None)
    locks = run.locks if run else set()
    try:
        locks.add(request)
        channel.begin(request, "lock", body, receive, blocks=blocks)
        yield request
    except BaseException:
        request.close()
        raise
    finally:
        # The end of an interrupted workflow waits for the answer.
        if not (run and run.interruption and run.has_steps and request in run.locks):
            locks.discard(request)
            request.forget()


@contextlib.contextmanager
def _holding(name: str, request: Request) -> Iterator[Lock]:
    if (fence := _fence(request)) is None:
        raise TimeoutError(f"the lock {name!r} is taken")
    lock = Lock(name, request, fence)
    _enclosing.set((*(outer for outer in _enclosing.get() if outer.is_held), lock))
    # The worker must not suspend a job under a lock (CP-24).
    run = current.get(None) if outer_step.get() is None else None
    if run and not run.has_ended:
        run.send(("locked", {"name": name}))
    try:
        yield lock
    finally:
        lock._is_released = True
        if run and not run.has_ended:
            run.send(("unlocked", {"name": name}))


def _fence(request: Request) -> Any:
    """Waits for the lock. No exception can interrupt a task in a thread, so its run closes the request (WORK-47)."""
    run = current.get(None)
    if not run or run.has_ended or not run.task._is_threaded:
        return request.next()
    run.lock_waits.add(request)
    try:
        fence = None if run.interruption else request.next()
    finally:
        run.lock_waits.discard(request)
    if run.interruption:
        raise Interrupted
    return fence


def _require_held(name: str, request: Request) -> None:
    if not request.next():
        raise Error(f"the lock {name!r} was lost")
