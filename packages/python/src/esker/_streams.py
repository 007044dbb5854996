"""The calls of an app for streams and notifications."""

import contextlib
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from . import _sql
from ._channel import Body, Channel, Message, value_of
from ._options import Duration, plain


@dataclass(frozen=True)
class Event:
    offset: int
    key: str | None
    created_at: int
    payload: Any
    """The decoded JSON, or the bytes if the payload is not JSON."""


class Listener:
    def __init__(self) -> None:
        self._woken, self._error = threading.Event(), list[Message]()

    def wait(self, timeout: Duration | None = None) -> bool:
        """Returns whether there was a notification since the last call, or within the timeout."""
        is_woken = self._woken.wait(plain(timeout))
        if self._error:
            value_of(self._error[0])
        if is_woken:
            self._woken.clear()
        return is_woken

    def _receive(self, message: Message) -> None:
        if message[0] == "error":
            self._error.append(message)
        self._woken.set()


class _StreamCalls:
    """A part of `App`, which has the connection."""

    def _channel(self) -> Channel:
        raise NotImplementedError

    def _do(self, connection: Any, kind: str, body: Body, operation: _sql.Operation | None) -> Any:
        raise NotImplementedError

    async def _ado(self, connection: Any, kind: str, body: Body, operation: _sql.Operation | None) -> Any:
        raise NotImplementedError

    def publish(self, stream: str, payload: Any, *, key: str | None = None, connection: Any = None) -> int:
        """Appends an event to a stream, and returns its offset."""
        body = {"stream": stream, "payload": payload, "key": key}
        return int(self._do(connection, "publish", body, _sql.publish(stream, payload, key)))

    async def apublish(self, stream: str, payload: Any, *, key: str | None = None, connection: Any = None) -> int:
        body = {"stream": stream, "payload": payload, "key": key}
        return int(await self._ado(connection, "publish", body, _sql.publish(stream, payload, key)))

    def read(
        self, stream: str, consumer: str | None = None, *, after: int = 0, limit: int = 100, wait: Duration = 0
    ) -> list[Event]:
        """The events after the consumer's saved offset and after `after`. If there is none, waits so long for one."""
        body = {"stream": stream, "consumer": consumer, "after": after, "limit": limit, "seconds": plain(wait)}
        return [
            Event(
                each["offset"],
                each["key"],
                each["created_at"],
                each["payload"] if each["hex"] is None else bytes.fromhex(each["hex"]),
            )
            for each in self._channel().ask("read", body)
        ]

    def save_offset(self, stream: str, consumer: str, offset: int, *, connection: Any = None) -> None:
        body = {"stream": stream, "consumer": consumer, "offset": offset}
        self._do(connection, "save_offset", body, _sql.save_offset(stream, consumer, offset))

    async def asave_offset(self, stream: str, consumer: str, offset: int, *, connection: Any = None) -> None:
        body = {"stream": stream, "consumer": consumer, "offset": offset}
        await self._ado(connection, "save_offset", body, _sql.save_offset(stream, consumer, offset))

    def notify(self, channel: str, *, connection: Any = None) -> None:
        """Wakes the channel's current listeners."""
        self._do(connection, "notify", {"channel": channel}, _sql.notify(channel))

    async def anotify(self, channel: str, *, connection: Any = None) -> None:
        await self._ado(connection, "notify", {"channel": channel}, _sql.notify(channel))

    @contextlib.contextmanager
    def listen(self, channel: str) -> Iterator[Listener]:
        listener = Listener()
        request = self._channel().open("listen", {"channel": channel}, listener._receive)
        try:
            listener.wait()
            yield listener
        finally:
            request.forget()
            request.close()
