"""The calls of an app for streams and notifications."""

import asyncio
import contextlib
import threading
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from typing import Any

from . import _sql
from ._channel import Body, Channel, Message, value_of
from ._events import Event, event_of
from ._options import Duration, plain
from ._subscriptions import AsyncSubscription, Subscription, in_this_loop

Keys = Iterable[str | None] | None


class Listener:
    def __init__(self) -> None:
        self._woken, self._error = threading.Event(), list[Message]()

    def wait(self, timeout: Duration | None = None) -> bool:
        """Returns whether there was a notification since the last call, or within the timeout."""
        is_woken = not self._error and self._woken.wait(plain(timeout))
        if self._error:
            value_of(self._error[0])
        if is_woken:
            self._woken.clear()
        return is_woken

    def _receive(self, message: Message) -> None:
        if message[0] == "error":
            self._error.append(message)
        self._woken.set()


class AsyncListener:
    def __init__(self) -> None:
        self._woken, self._error = asyncio.Event(), list[Message]()

    async def wait(self, timeout: Duration | None = None) -> bool:
        """Returns whether there was a notification since the last call, or within the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(plain(timeout)):
                await self._woken.wait()
        if self._error:
            value_of(self._error[0])
        is_woken = self._woken.is_set()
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

    def _write(self, kind: str, body: Body) -> Any:
        raise NotImplementedError

    def _do(self, connection: Any, kind: str, body: Body, operation: _sql.Operation | None) -> Any:
        raise NotImplementedError

    async def _ado(self, connection: Any, kind: str, body: Body, operation: _sql.Operation | None) -> Any:
        raise NotImplementedError

    def publish(self, stream: str, payload: Any, *, key: str | None = None, connection: Any = None) -> int:
        """Appends an event to a stream, and returns its offset."""
        body = {"stream": stream, "payload": payload, "key": key}
        if connection is None:
            return int(self._write("publish", body))
        return int(self._do(connection, "publish", body, _sql.publish(stream, payload, key)))

    async def apublish(self, stream: str, payload: Any, *, key: str | None = None, connection: Any = None) -> int:
        body = {"stream": stream, "payload": payload, "key": key}
        return int(await self._ado(connection, "publish", body, _sql.publish(stream, payload, key)))

    def publish_many(
        self, stream: str, payloads: Iterable[Any], *, keys: Keys = None, connection: Any = None
    ) -> list[int]:
        """Appends events, all or none, and returns their offsets in order. `keys` has one entry for each payload."""
        batch = _batch(stream, payloads, keys)
        if connection is None:
            return list(self._write("publish_events", batch))
        return _offsets(self._do(connection, "publish_events", batch, _sql.publish_many(**batch)), batch)

    async def apublish_many(
        self, stream: str, payloads: Iterable[Any], *, keys: Keys = None, connection: Any = None
    ) -> list[int]:
        batch = _batch(stream, payloads, keys)
        if connection is None:
            return list(await asyncio.to_thread(self._write, "publish_events", batch))
        return _offsets(await self._ado(connection, "publish_events", batch, _sql.publish_many(**batch)), batch)

    def publish_at_commit(self, stream: str, payload: Any, *, key: str | None = None, connection: Any) -> None:
        """Appends an event when the connection's transaction commits. Until then, it blocks no other publisher."""
        body = {"stream": stream, "payload": payload, "key": key}
        self._do(connection, "publish", body, _sql.publish_at_commit(stream, payload, key))

    async def apublish_at_commit(self, stream: str, payload: Any, *, key: str | None = None, connection: Any) -> None:
        body = {"stream": stream, "payload": payload, "key": key}
        await self._ado(connection, "publish", body, _sql.publish_at_commit(stream, payload, key))

    def publish_many_at_commit(
        self, stream: str, payloads: Iterable[Any], *, keys: Keys = None, connection: Any
    ) -> None:
        """Like `publish_at_commit`, for the events of `publish_many`."""
        batch = _batch(stream, payloads, keys)
        self._do(connection, "publish_events", batch, _sql.publish_many_at_commit(**batch))

    async def apublish_many_at_commit(
        self, stream: str, payloads: Iterable[Any], *, keys: Keys = None, connection: Any
    ) -> None:
        batch = _batch(stream, payloads, keys)
        await self._ado(connection, "publish_events", batch, _sql.publish_many_at_commit(**batch))

    def read(
        self, stream: str, consumer: str | None = None, *, after: int = 0, limit: int = 100, wait: Duration = 0
    ) -> list[Event]:
        """The events after the consumer's saved offset and after `after`. If there is none, waits so long for one."""
        body = _reading(stream, consumer, after, limit, wait)
        return [*map(event_of, self._channel().ask("read", body))]

    async def aread(
        self, stream: str, consumer: str | None = None, *, after: int = 0, limit: int = 100, wait: Duration = 0
    ) -> list[Event]:
        body = _reading(stream, consumer, after, limit, wait)
        return [*map(event_of, await self._ask_in_loop("read", body))]

    def subscribe(self, stream: str, consumer: str | None = None, *, after: int = 0) -> Subscription:
        """Follows a stream after the consumer's saved offset and after `after`.

        The saved offset is read once, when you begin to iterate. Nothing is saved unless you call `save_offset`.
        """
        return Subscription(self._channel, {"stream": stream, "consumer": consumer, "after": _offset(after)})

    def asubscribe(self, stream: str, consumer: str | None = None, *, after: int = 0) -> AsyncSubscription:
        return AsyncSubscription(self._channel, {"stream": stream, "consumer": consumer, "after": _offset(after)})

    def save_offset(self, stream: str, consumer: str, offset: int, *, connection: Any = None) -> None:
        """Moves a consumer forward. It raises if the consumer is there already, because another reader had the events."""
        body = _advancing(stream, consumer, offset)
        self._do(connection, "advance_offset", body, _sql.advance_offset(body))

    async def asave_offset(self, stream: str, consumer: str, offset: int, *, connection: Any = None) -> None:
        body = _advancing(stream, consumer, offset)
        await self._ado(connection, "advance_offset", body, _sql.advance_offset(body))

    def newest_offset(self, stream: str) -> int:
        """The offset of the newest event that was ever published, or 0."""
        return int(self._channel().ask("newest_offset", {"stream": stream}))

    async def anewest_offset(self, stream: str) -> int:
        return await asyncio.to_thread(self.newest_offset, stream)

    def saved_offset(self, stream: str, consumer: str) -> int:
        """The consumer's saved offset, or 0."""
        return int(self._channel().ask("saved_offset", {"stream": stream, "consumer": consumer}))

    async def asaved_offset(self, stream: str, consumer: str) -> int:
        return await asyncio.to_thread(self.saved_offset, stream, consumer)

    def seek(self, stream: str, consumer: str, offset: int, *, new: bool = False) -> int:
        """Moves a consumer forward or back, and returns its previous offset. Running subscriptions do not follow.

        It raises for a consumer without a saved offset, unless that is `new`.
        """
        body = {"stream": stream, "consumer": consumer, "offset": _offset(offset), "new": new}
        return int(self._write("seek", body))

    async def aseek(self, stream: str, consumer: str, offset: int, *, new: bool = False) -> int:
        return await asyncio.to_thread(self.seek, stream, consumer, offset, new=new)

    def rewind(self, stream: str, consumer: str) -> int:
        """Lets a consumer handle all events again, and returns its previous offset. It raises if any were deleted."""
        return int(self._write("rewind", {"stream": stream, "consumer": consumer}))

    async def arewind(self, stream: str, consumer: str) -> int:
        return await asyncio.to_thread(self.rewind, stream, consumer)

    def skip(self, stream: str, consumer: str, offset: int) -> bool:
        """Moves a consumer past the event at this offset, if that is its next one, and returns whether it was."""
        return bool(self._write("skip", {"stream": stream, "consumer": consumer, "offset": _offset(offset)}))

    async def askip(self, stream: str, consumer: str, offset: int) -> bool:
        return await asyncio.to_thread(self.skip, stream, consumer, offset)

    def pause_consumer(self, stream: str, consumer: str) -> None:
        """Keeps workers from beginning another batch of the consumer."""
        self._write("pause_consumer", {"stream": stream, "consumer": consumer, "paused": True})

    async def apause_consumer(self, stream: str, consumer: str) -> None:
        await asyncio.to_thread(self.pause_consumer, stream, consumer)

    def resume_consumer(self, stream: str, consumer: str) -> None:
        self._write("pause_consumer", {"stream": stream, "consumer": consumer, "paused": False})

    async def aresume_consumer(self, stream: str, consumer: str) -> None:
        await asyncio.to_thread(self.resume_consumer, stream, consumer)

    def trim(self, stream: str, offset: int) -> int:
        """Deletes the events up to and including an offset, and returns their number."""
        return int(self._write("trim", {"stream": stream, "offset": _offset(offset)}))

    async def atrim(self, stream: str, offset: int) -> int:
        return await asyncio.to_thread(self.trim, stream, offset)

    def trim_consumed(self, stream: str) -> int:
        """Deletes the events up to the lowest saved offset, if there are consumers, and returns their number."""
        return int(self._write("trim_consumed", {"stream": stream}))

    async def atrim_consumed(self, stream: str) -> int:
        return await asyncio.to_thread(self.trim_consumed, stream)

    def delete_consumer(self, stream: str, consumer: str) -> bool:
        """Deletes a consumer's saved offset, and returns whether it had one."""
        return bool(self._write("delete_consumer", {"stream": stream, "consumer": consumer}))

    async def adelete_consumer(self, stream: str, consumer: str) -> bool:
        return await asyncio.to_thread(self.delete_consumer, stream, consumer)

    def delete_stream(self, stream: str) -> int:
        """Deletes a stream's events and consumers, and returns the number of events. No offset is used again."""
        return int(self._write("delete_stream", {"stream": stream}))

    async def adelete_stream(self, stream: str) -> int:
        return await asyncio.to_thread(self.delete_stream, stream)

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

    @contextlib.asynccontextmanager
    async def alisten(self, channel: str) -> AsyncIterator[AsyncListener]:
        listener = AsyncListener()
        opened = self._channel()
        request = opened.open("listen", {"channel": channel}, in_this_loop(opened, listener._receive))
        try:
            await listener.wait()
            yield listener
        finally:
            request.forget()
            request.close()

    async def _ask_in_loop(self, kind: str, body: Body) -> Any:
        """Makes a request that has one answer, and waits without a thread."""
        answers = asyncio.Queue[Message]()
        channel = self._channel()
        request = channel.open(kind, body, in_this_loop(channel, answers.put_nowait))
        try:
            return value_of(await answers.get())
        except asyncio.CancelledError:
            request.close()
            raise
        finally:
            request.forget()


def _offset(value: int) -> int:
    """An offset often comes from a header such as `Last-Event-ID`, as a string."""
    if not isinstance(value, int):
        raise TypeError(f"an offset must be an integer, not {value!r}")
    return value


def _advancing(stream: str, consumer: str, offset: int) -> Body:
    return {"stream": stream, "consumer": consumer, "old_offset": None, "new_offset": _offset(offset), "version": None}


def _reading(stream: str, consumer: str | None, after: int, limit: int, wait: Duration) -> Body:
    return {
        "stream": stream,
        "consumer": consumer,
        "after": after,
        "limit": limit,
        "seconds": plain(wait),
        "text": True,
    }


def _batch(stream: str, payloads: Iterable[Any], keys: Keys) -> Body:
    if isinstance(payloads, str | bytes | Mapping) or isinstance(keys, str):
        raise TypeError("payloads and keys must be lists, with one entry for each event")
    batch: Body = {"stream": stream, "payloads": list(payloads), "keys": None if keys is None else list(keys)}
    if not all(key is None or isinstance(key, str) for key in batch["keys"] or ()):
        raise TypeError("the key of an event must be a string or None")
    return batch


def _offsets(answer: list[int] | int | None, batch: Body) -> list[int]:
    """SQLite answers with the stream's newest offset. The events of a batch have consecutive ones."""
    if isinstance(answer, list):
        return answer
    end = (answer or 0) + 1
    return list(range(end - len(batch["payloads"]), end))
