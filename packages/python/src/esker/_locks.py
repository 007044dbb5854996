"""Holding a lock while a block runs. The program `esker` waits for it, renews it and releases it."""

import asyncio
import contextlib
import queue
from collections.abc import AsyncIterator, Callable, Iterator

from ._channel import Channel, Message, Request
from ._errors import Error
from ._options import Duration, plain
from ._run import current
from ._write_lock import WriteLock


class Lock:
    """A lock that Esker renews. Pass `fence` to what the lock guards, so that it can refuse an earlier holder."""

    def __init__(self, request: Request, fence: int) -> None:
        self._request, self.fence = request, fence
        self._is_released = False

    @property
    def is_held(self) -> bool:
        return not self._is_released and self._request.answers.empty()

    def _release(self, write_lock: WriteLock) -> bool:
        """Begins the release, and returns whether to wait for its answer.

        It cannot finish while this process has a SQLite transaction open, as in `with db, app.lock(…)` (WORK-48).
        """
        needs_answer = not (self.is_held and write_lock.is_held_here())
        self._request.close()
        return needs_answer


@contextlib.contextmanager
def hold(channel: Channel, write_lock: WriteLock, name: str, ttl: Duration, timeout: Duration | None) -> Iterator[Lock]:
    with _requesting(channel, name, ttl, timeout) as request, _holding(name, request) as lock:
        yield lock
        if lock._release(write_lock):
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
            if lock._release(write_lock):
                await answered.acquire()
                _require_held(name, request)


@contextlib.contextmanager
def _requesting(
    channel: Channel, name: str, ttl: Duration, timeout: Duration | None, wake: Callable[[], None] = lambda: None
) -> Iterator[Request]:
    answers: queue.SimpleQueue[Message] = queue.SimpleQueue()

    def receive(answer: Message) -> None:
        answers.put(answer)
        wake()

    request = channel.open("lock", {"name": name, "ttl": plain(ttl), "seconds": plain(timeout)}, receive)
    request.answers = answers
    run = current.get(None)
    locks = run.locks if run and run.is_workflow else set()
    locks.add(request)
    try:
        yield request
    except BaseException:
        request.close()
        raise
    finally:
        # The end of an interrupted workflow waits for the answer.
        if not (run and run.interruption and request in run.locks):
            locks.discard(request)
            request.forget()


@contextlib.contextmanager
def _holding(name: str, request: Request) -> Iterator[Lock]:
    if (fence := request.next()) is None:
        raise TimeoutError(f"the lock {name!r} is taken")
    lock = Lock(request, fence)
    try:
        yield lock
    finally:
        lock._is_released = True


def _require_held(name: str, request: Request) -> None:
    if not request.next():
        raise Error(f"the lock {name!r} was lost")
