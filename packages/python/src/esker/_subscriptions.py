"""Subscriptions to streams, for threads and for asyncio."""

import asyncio
import queue
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable
from typing import Self

from ._channel import Body, Channel, Message, Receiver, Request, value_of
from ._events import Event, event_of
from ._loop import Courier
from ._options import Duration, seconds

# Stands in for the last answer, which a closed subscription does not wait for.
CLOSED: Message = ("ok", {"value": None})

BACKLOG_EVENTS = 64

_couriers = weakref.WeakValueDictionary[tuple[asyncio.AbstractEventLoop, Channel], Courier]()


def in_this_loop(channel: Channel, receiver: Receiver) -> Receiver:
    """Returns a receiver for the channel's thread that calls `receiver` in the running event loop.

    All such receivers share a courier, so an event for a thousand readers wakes their loop once.
    """
    loop = asyncio.get_running_loop()
    courier = _couriers.setdefault((loop, channel), Courier(loop, channel))
    return lambda message: courier.deliver(receiver, message)


class _Cursor:
    """The state of a subscription. It asks for at most one batch beyond its events, so a slow reader holds two."""

    def __init__(self, body: Body) -> None:
        self.events = deque[Body]()
        self.is_closed = False
        self.request: Request | None = None
        self._body = body
        self._receiver: Receiver | None = None
        self._has_asked = False

    def open(self, channel: Channel, receiver: Receiver) -> None:
        self._receiver, self._has_asked = receiver, False
        self.request = channel.open("subscribe", self._body, receiver)
        # Another thread may have closed the subscription meanwhile.
        if self.is_closed:
            self.close()

    def ask(self) -> None:
        if (request := self.request) and not self._has_asked:
            self._has_asked = True
            request.channel.send(request.tag, ("more", "{}"))

    def accept(self, answer: Message) -> None:
        """Raises the error of an answer. The next request then continues after the last event."""
        if self.is_closed:
            return
        if answer[0] == "error":
            self.abandon()
        value = value_of(answer)
        if isinstance(value, list):
            self.events.extend(value)
            self._has_asked = False
            # This looks like a backlog, whose next batch the program can read meanwhile.
            if len(value) >= BACKLOG_EVENTS:
                self.ask()
            value = value[-1]["offset"]
        # The value is null if the program is about to end, and an error follows.
        if value is not None:
            self._body = {"stream": self._body["stream"], "after": value}

    def close(self) -> None:
        self.is_closed = True
        if request := self.abandon():
            request.channel.flush()
        if self._receiver:
            self._receiver(CLOSED)

    def abandon(self) -> Request | None:
        """Ends the request with the channel's next write. The garbage collector may call this during another."""
        request, self.request = self.request, None
        if request:
            request.forget()
            request.channel.post(request.tag, ("close", "{}"))
        return request


class Subscription:
    """Iterates over a stream's events, and waits for new ones. After an `Error`, you can iterate on without a gap."""

    def __init__(self, channel: Callable[[], Channel], body: Body) -> None:
        self._channel, self._cursor = channel, _Cursor(body)
        self._answers: queue.SimpleQueue[Message] = queue.SimpleQueue()
        weakref.finalize(self, self._cursor.abandon)

    def receive(self, timeout: Duration | None = None) -> Event | None:
        """Returns the next event, or `None` if the subscription is closed. Raises `TimeoutError` if none comes in time."""
        cursor = self._cursor
        deadline = None if timeout is None else time.monotonic() + seconds(timeout)
        while not cursor.is_closed:
            if cursor.events:
                return event_of(cursor.events.popleft())
            if not cursor.request:
                self._answers = queue.SimpleQueue()
                cursor.open(self._channel(), self._answers.put)
            cursor.ask()
            try:
                cursor.accept(self._answers.get(timeout=_time_until(deadline)))
            except queue.Empty:
                raise TimeoutError("no event has arrived") from None
        return None

    def close(self) -> None:
        """Ends the iteration, also one that waits in another thread."""
        self._cursor.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        if (event := self.receive()) is None:
            raise StopIteration
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _time_until(deadline: float | None) -> float | None:
    return None if deadline is None else min(max(deadline - time.monotonic(), 0), threading.TIMEOUT_MAX)


class AsyncSubscription:
    """Like `Subscription`, for `async for`. It needs no thread, and a cancelled wait loses no event."""

    def __init__(self, channel: Callable[[], Channel], body: Body) -> None:
        self._channel, self._cursor = channel, _Cursor(body)
        self._answers = asyncio.Queue[Message]()
        weakref.finalize(self, self._cursor.abandon)

    async def receive(self, timeout: Duration | None = None) -> Event | None:
        """Returns the next event, or `None` if the subscription is closed. Raises `TimeoutError` if none comes in time."""
        cursor = self._cursor
        if not cursor.events:
            async with asyncio.timeout(None if timeout is None else seconds(timeout)):
                while not (cursor.events or cursor.is_closed):
                    if not cursor.request:
                        channel, self._answers = self._channel(), asyncio.Queue()
                        cursor.open(channel, in_this_loop(channel, self._answers.put_nowait))
                    cursor.ask()
                    cursor.accept(await self._answers.get())
        return None if cursor.is_closed else event_of(cursor.events.popleft())

    def close(self) -> None:
        """Ends the iteration, also one that waits in another task."""
        self._cursor.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        if (event := await self.receive()) is None:
            raise StopAsyncIteration
        return event

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()
