"""Detects that the app's own SQLite transaction would block a call without a connection. It needs Linux.

The check comes before the call is sent, because a call that gave up later would still take effect after the transaction.
"""

import contextlib
import logging
import os
import struct
import sys
import threading
import time
from urllib.parse import unquote

from ._errors import Error

if sys.platform == "linux":
    import fcntl

# The seconds to wait for a transaction that may be another thread's: as long as for another process's.
BUSY_TIMEOUT = 40
WARN_AFTER = 1
POLL_INTERVAL = 0.002

FLOCK = struct.Struct("hhqqi4x")

# The byte that a writer locks: in the file `-shm` with a write-ahead log, and otherwise in the database.
WAL_WRITE_BYTE = 120
RESERVED_BYTE = 0x4000_0001

# Closing any descriptor of a file releases the locks of the app's SQLite, so these stay open until it is deleted.
_descriptors: dict[tuple[int, int], int] = {}


def sqlite_path(url: str) -> str | None:
    return unquote(url.removeprefix("sqlite:").partition("?")[0]) if url.startswith("sqlite:") else None


class WriteLock:
    """The write lock of a store. On PostgreSQL, it is never held."""

    def __init__(self, url: str) -> None:
        self._path = sqlite_path(url) if sys.platform == "linux" else None
        self._channel: object = None
        self._shm: int | None = None
        """The descriptor of `-shm`. That file stays the same for as long as `_channel` has the store open."""

    def is_held_here(self) -> bool:
        """Returns whether this process holds the lock. The store must be open."""
        if self._path and self._shm is None:
            self._shm = _descriptor(f"{self._path}-shm")
        return _is_held_here(self._shm, WAL_WRITE_BYTE)

    def require_free(self, channel: object) -> None:
        """Raises `Error` if this process holds the lock and does not release it."""
        if not self._path:
            return
        if channel is None or channel is not self._channel or self._shm is None:
            self._shm = _descriptor(f"{self._path}-shm")
            self._channel = channel
        shm = self._shm
        lock = (_descriptor(self._path), RESERVED_BYTE) if shm is None else (shm, WAL_WRITE_BYTE)
        if not _is_held_here(*lock):
            return
        problem = (
            f"this process has a write transaction open on {self._path}, and Esker has to wait for it; "
            "pass its connection, as in `task.using(connection).enqueue(…)`, or commit first"
        )
        if _has_other_threads():
            if _is_released_within(WARN_AFTER, *lock):
                return
            logging.getLogger("esker").warning(problem, stack_info=True)
            if _is_released_within(BUSY_TIMEOUT, *lock):
                return
        if _is_held_here(*lock):
            raise Error(problem)


def _is_released_within(seconds: float, descriptor: int | None, byte: int) -> bool:
    deadline = time.monotonic() + seconds
    while _is_held_here(descriptor, byte):
        if time.monotonic() >= deadline:
            return False
        time.sleep(POLL_INTERVAL)
    return True


def _is_held_here(descriptor: int | None, byte: int) -> bool:
    if descriptor is None:
        return False
    try:
        # Unlike F_GETLK, this query also reports the locks of the calling process.
        found = fcntl.fcntl(descriptor, fcntl.F_OFD_GETLK, FLOCK.pack(fcntl.F_RDLCK, os.SEEK_SET, byte, 1, 0))
    except OSError:
        return False
    kind, _, _, _, holder = FLOCK.unpack(found)
    return bool(kind == fcntl.F_WRLCK and holder == os.getpid())


def _descriptor(path: str) -> int | None:
    try:
        return _open_once(path)
    except OSError:
        return None


def _open_once(path: str) -> int:
    status = os.stat(path)
    identity = (status.st_dev, status.st_ino)
    if (known := _descriptors.get(identity)) is not None:
        return known
    for other, descriptor in _descriptors.copy().items():
        with contextlib.suppress(OSError, KeyError):
            status = os.fstat(descriptor)
            if status.st_nlink == 0 and other == (status.st_dev, status.st_ino):
                os.close(_descriptors.pop(other))
    return _descriptors.setdefault(identity, os.open(path, os.O_RDONLY))


def _has_other_threads() -> bool:
    others = {thread.name for thread in threading.enumerate() if thread is not threading.current_thread()}
    return bool(others - {"esker", "esker-log"}) or "gevent" in sys.modules
