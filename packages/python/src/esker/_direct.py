"""The socket on which a calling thread waits for its own answer, which saves it a switch of threads (WORK-81).

Only one call has the socket at a time, and no lock guards it. So a signal handler can make calls of its own, and an
exception during the wait loses no other request's answer.
"""

import contextlib
import select
import socket
import weakref

IS_SUPPORTED = hasattr(select, "poll")


class DirectSocket:
    """The program's standard input. Requests go out through it, and direct answers come back."""

    def __init__(self) -> None:
        self._ours, self.theirs = socket.socketpair()
        # The app may have set a default timeout.
        self._ours.setblocking(True)
        self.theirs.setblocking(True)
        # A blocking read would also wake when the program reads the request.
        self._poll = select.poll()
        self._poll.register(self._ours, select.POLLIN)
        # Closing it earlier would take the descriptor from a thread that is about to wait for it.
        self.close = weakref.finalize(self, self._ours.close)
        self.close.atexit = False

    def fileno(self) -> int:
        return self._ours.fileno()

    def read_line(self) -> str | None:
        """Returns `None` if the program has ended."""
        chunks: list[bytes] = []
        while not chunks or not chunks[-1].endswith(b"\n"):
            self._poll.poll()
            try:
                chunks.append(self._ours.recv(1 << 16))
            except ConnectionError:
                return None
            if not chunks[-1]:
                return None
        return b"".join(chunks).decode()

    def stop_reading(self) -> None:
        """Makes the program discard an answer that nobody will read."""
        with contextlib.suppress(OSError):
            self._ours.shutdown(socket.SHUT_RD)

    def stop_writing(self) -> None:
        with contextlib.suppress(OSError):
            self._ours.shutdown(socket.SHUT_WR)
