"""Cancels the PostgreSQL queries of an interrupted task, which the server would run to their end (WORK-31)."""

import contextlib
import gc
import sys
import threading
from collections.abc import Iterable
from types import FrameType
from typing import Any

from ._errors import Interrupted

# libpq's transaction status during a query.
ACTIVE = 1

# The seconds for which the caller waits until the server has the requests.
CANCEL_TIMEOUT = 1


class QueryInterrupted(Interrupted, KeyboardInterrupt):
    """psycopg 3 reacts to a `KeyboardInterrupt` by cancelling its query, and leaves the connection usable."""


def connection_in(frame: FrameType | None) -> Any:
    """The connection of psycopg 3 for which a stack waits, or `None`."""
    while frame:
        if frame.f_code.co_name == "wait" and frame.f_globals.get("__name__") == "psycopg.connection":
            return frame.f_locals.get("self")
        frame = frame.f_back
    return None


def connections_of(threads: Iterable[int]) -> list[Any]:
    frames = sys._current_frames()
    return [found for thread in threads if (found := connection_in(frames.get(thread)))]


def psycopg2_connections() -> list[Any]:
    """psycopg2 waits in C, so no stack shows its connections. This search is only for a process that is about to end."""
    if not (extensions := sys.modules.get("psycopg2.extensions")):
        return []
    gc.unfreeze()
    return [each for each in gc.get_objects() if issubclass(type(each), extensions.connection)]


def cancel(connections: list[Any]) -> None:
    """Uses a thread, because the server may not answer."""
    if connections:
        thread = threading.Thread(target=_send_requests, args=(connections,), name="esker-cancel", daemon=True)
        thread.start()
        thread.join(CANCEL_TIMEOUT)


def _send_requests(connections: list[Any]) -> None:
    for connection in connections:
        # The task may have closed it meanwhile.
        with contextlib.suppress(Exception):
            if connection.info.transaction_status == ACTIVE:
                getattr(connection, "cancel_safe", connection.cancel)()
