"""The connection to the program `esker`. docs/reference/protocol.md has its messages."""

import _thread
import contextlib
import itertools
import json
import operator
import os
import queue
import select
import subprocess
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any

from . import _direct, _program
from ._direct import DirectSocket
from ._errors import Error
from ._options import to_json

Body = dict[str, Any]
Message = tuple[str, Body]
Outgoing = tuple[str, Body | str]
"""The body may be JSON already, which is faster for frequent messages."""
Receiver = Callable[[Message], object]
Acceptor = Callable[["Channel", str, str, Body], None]
"""Takes the tag, kind and body of a message that opens a tag."""

_decode = json.JSONDecoder().raw_decode

# The seconds without a message after which a paused reader resumes.
READER_PAUSE = 0.02

GEVENT = "gevent.monkey"

ENDED = "the connection to the program `esker` has ended"

FORKED = "this began before the process was forked, and belongs to the parent; begin it again after the fork"

IN_LONG_LINE = "a signal handler cannot call Esker while its thread is sending a large request; set a flag instead"

# A write of up to this size is never cut in two.
ATOMIC_BYTES = getattr(select, "PIPE_BUF", 512)

# The seconds after which the child of a fork stops waiting for a receiver, and goes on to the next.
RECEIVER_TIMEOUT = 1

# The bytes at the end of the program's log that explain its exit, and the seconds to wait for them.
LOG_TAIL = 2000
LOG_TIMEOUT = 5

_channels: "weakref.WeakSet[Channel]" = weakref.WeakSet()


class Channel:
    """A thread reads the lines, and passes each to the receiver of its tag."""

    def __init__(self, source: int, sink: int, on_job: Acceptor) -> None:
        _cooperate(source, sink)
        self._ended: Message = ("error", {"text": ENDED})
        self.receivers: dict[str, Receiver] = {}
        self.has_ended = threading.Event()
        self.writer: int | None = None
        """The thread that is in the middle of a line."""
        self.is_inherited = False
        """This process is the child of a fork, and the channel is its parent's."""
        self.idle_sockets: list[DirectSocket] = []
        """Has the socket for direct answers while no call waits on it."""
        self._source, self._sink, self._on_job = source, sink, on_job
        self._numbers = itertools.count(1)
        # A signal handler may flush while its thread does.
        self._writing = threading.RLock()
        self._unsent = deque[bytes]()
        self._is_write_long = False
        self._reading = threading.Lock()
        self._needs_reader = threading.Event()
        self._partial_line = bytearray()
        self._chunks = 0
        _channels.add(self)
        threading.Thread(target=self._read, name="esker", daemon=True).start()

    def is_open(self) -> bool:
        return not self.has_ended.is_set()

    def send(self, tag: str, *messages: Outgoing) -> None:
        for message in messages:
            self.post(tag, message)
        self.flush()

    def post(self, tag: str, message: Outgoing) -> None:
        """Queues a message for the next `flush`."""
        if self._is_write_long and self.writer == threading.get_ident():
            raise Error(IN_LONG_LINE)
        kind, body = message
        if kind != "done":
            self._resume_reader()
        self._unsent.append(f'{tag} {{"{kind}":{body if isinstance(body, str) else to_json(body)}}}\n'.encode())

    def flush(self) -> None:
        unsent = self._unsent
        if not unsent:
            return
        with self._writing:
            interrupted_writer = self.writer
            try:
                self.writer = threading.get_ident()
                lines = []
                while unsent:
                    lines.append(unsent.popleft())
                data = memoryview(b"".join(lines))
                self._is_write_long = len(data) > ATOMIC_BYTES
                while data:
                    try:
                        data = data[os.write(self._sink, data) :]
                    except BlockingIOError:
                        _wait_until_ready(self._sink, select.POLLOUT)
            except OSError:
                # The reader reports the end.
                pass
            finally:
                self._is_write_long = False
                self.writer = interrupted_writer

    def new_request(self) -> "Request":
        return Request(self, f"r{next(self._numbers)}")

    def begin(self, request: "Request", kind: str, body: Body, receiver: Receiver, *, blocks: bool = False) -> None:
        """Sends a request, which the caller must close and forget after any exception, even one from this call.

        With `blocks`, the caller must go on to wait in `Request.next` without a timeout.
        """
        self.receivers[request.tag] = receiver
        request.send((kind, to_json(body)), blocks)
        if self.has_ended.is_set():
            receiver(self._ended)

    def open(self, kind: str, body: Body, receiver: Receiver | None = None, *, blocks: bool = False) -> "Request":
        request = self.new_request()
        try:
            self.begin(request, kind, body, receiver or request.answers.put, blocks=blocks)
        except BaseException:
            request.forget()
            request.close()
            raise
        return request

    def ask(self, kind: str, body: Body) -> Any:
        """Makes a request that has one answer."""
        request = self.open(kind, body, blocks=True)
        try:
            return request.next()
        except BaseException:
            request.close()
            raise
        finally:
            request.forget()

    def pause_reader(self) -> None:
        """Leaves the reading to `read_here` for as long as short jobs follow each other, which saves two context switches for each."""
        if len(self.receivers) == 1 and self._needs_reader.is_set():
            self._needs_reader.clear()

    def read_here(self) -> bool:
        """Reads in the calling thread if the reader is paused and a message comes soon. Otherwise it resumes the reader."""
        if not self._needs_reader.is_set() and self._reading.acquire(blocking=False):
            try:
                if select.select([self._source], [], [], READER_PAUSE)[0] and self._read_chunk():
                    return True
            finally:
                self._reading.release()
        self._resume_reader()
        return False

    def disown(self) -> list[Receiver]:
        """Ends the channel in the child of a fork, and returns the receivers of the open requests."""
        # A reader that is a greenlet survives the fork.
        self._source = self._sink = -1
        self.idle_sockets = []
        self.is_inherited = True
        self._ended = ("error", {"text": FORKED})

        # The parent's other threads may have held these locks.
        self._writing, self._needs_reader, self.has_ended = threading.RLock(), threading.Event(), threading.Event()
        self._needs_reader.set()
        self.has_ended.set()

        # A task that forks is not cancelled in its child.
        return [self.receivers.pop(tag) for tag in list(self.receivers) if tag.startswith("r")]

    def _resume_reader(self) -> None:
        if not self._needs_reader.is_set():
            self._needs_reader.set()

    def _read_chunk(self) -> bool:
        """Returns `False` at the end."""
        try:
            chunk = os.read(self._source, 1 << 16)
        except BlockingIOError:
            _wait_until_ready(self._source, select.POLLIN)
            return True
        except OSError:
            return False
        self._chunks += 1
        self._partial_line += chunk
        if b"\n" in chunk:
            lines, _, self._partial_line = self._partial_line.rpartition(b"\n")
            for line in lines.decode().split("\n"):
                self._route(line)
        return bool(chunk)

    def _read(self) -> None:
        try:
            while True:
                with self._reading:
                    self._resume_reader()
                    if not self._read_chunk():
                        return
                # A long job reads nothing, but must hear of its cancellation.
                chunks = 0
                while chunks != self._chunks and not self._needs_reader.is_set():
                    chunks = self._chunks
                    self._needs_reader.wait(READER_PAUSE)
                self._resume_reader()
        finally:
            if not self.is_inherited:
                self._ended = ("error", {"text": f"{ENDED}: {self._reason_of_end()}"})
                self.has_ended.set()
                for receiver in list(self.receivers.values()):
                    receiver(self._ended)

    def _reason_of_end(self) -> str:
        return "its log has the reason"

    def _route(self, line: str) -> None:
        tag, message = _parse(line)
        kind, body = message
        if kind in ("job", "failed"):
            self._on_job(self, tag, kind, body)
        elif receiver := self.receivers.get(tag):
            receiver(message)
        elif kind == "cancel":
            self._on_job(self, tag, kind, body)
        elif tag.startswith("j") and kind != "stopping":
            self.send(tag, ("fail", {"error": body["text"]}) if kind == "error" else ("release", {}))


def _parse(line: str) -> tuple[str, Message]:
    tag, _, text = line.partition(" ")
    try:
        [message] = _decode(text)[0].items()
    except (ValueError, RecursionError) as error:
        message = ("error", {"text": f"Python cannot read the JSON: {error}"})
    return tag, message


def disown_all() -> None:
    """For the child of a fork, which gets no answers: each request that was open gets an error (WORK-58)."""
    channels = list(_channels)
    _channels.clear()
    receivers = iter([receiver for channel in channels for receiver in channel.disown()])

    def fail_requests() -> None:
        for receiver in receivers:
            receiver(("error", {"text": FORKED}))

    if GEVENT in sys.modules and sys.modules[GEVENT].is_module_patched("threading"):
        # Waiting would run the parent's greenlets, even in a child that only starts another program.
        if operator.length_hint(receivers):
            _thread.start_new_thread(fail_requests, ())
        return

    # A receiver may need a lock that another thread held at the fork. That must not stop the child.
    while operator.length_hint(receivers):
        thread = threading.Thread(target=fail_requests, name="esker", daemon=True)
        thread.start()
        thread.join(RECEIVER_TIMEOUT)


def _cooperate(*descriptors: int) -> None:
    """Under gevent, threads are greenlets, and a blocking read or write would stop all of them."""
    if GEVENT in sys.modules:
        for descriptor in descriptors:
            os.set_blocking(descriptor, False)


def _wait_until_ready(descriptor: int, event: int) -> None:
    poll = select.poll()
    poll.register(descriptor, event)
    poll.poll()


class Request:
    _socket: DirectSocket | None = None
    """Set while the next answer is direct."""

    def __init__(self, channel: Channel, tag: str) -> None:
        self.channel, self.tag = channel, tag
        # gevent may replace the class after this module is imported.
        self.answers: queue.SimpleQueue[Message] = queue.SimpleQueue()

    def send(self, message: Outgoing, blocks: bool) -> None:
        """If the caller `blocks` for the answer, and no other request is open, that answer is direct.

        Concurrent callers are faster with the reader, which gets all answers of a commit at once.
        """
        tag = self.tag
        if blocks and len(self.channel.receivers) == 1 and self.channel.idle_sockets and GEVENT not in sys.modules:
            try:
                self._socket = self.channel.idle_sockets.pop()
                tag = f"d{tag[1:]}"
            except IndexError:
                pass
        self.channel.send(tag, message)

    def next(self, timeout: float | None = None) -> Any:
        # Without a line, the channel's reader reports the end.
        if (direct := self._socket) and not self.channel.is_inherited and (line := direct.read_line()):
            self._socket = None
            self.channel.idle_sockets.append(direct)
            # The reader may have queued a later message already. A request without a receiver is never answered.
            if self.tag in self.channel.receivers:
                return value_of(_parse(line)[1])
        try:
            return value_of(self.answers.get(timeout=timeout))
        except queue.Empty:
            raise TimeoutError from None

    def close(self, *, blocks: bool = False) -> None:
        self.send(("close", "{}"), blocks)

    def forget(self) -> None:
        self.channel.receivers.pop(self.tag, None)
        # An exception may have cut a line in two, so no later call gets the socket.
        if direct := self._socket:
            self._socket = None
            direct.stop_reading()


def payload_of(body: Body, field: str = "payload_json") -> Any:
    """Decodes a field that has JSON in a string. The result is `None` for a value that Python cannot read."""
    try:
        return json.loads(body.get(field) or "null")
    except (ValueError, RecursionError):
        return None


def value_of(answer: Message) -> Any:
    kind, body = answer
    if kind == "error":
        raise Error(body["text"])
    return body["value"]


class Connection(Channel):
    """A channel to a process of its own, which ends with this one."""

    def __init__(self, url: str, on_job: Acceptor, *flags: str) -> None:
        command, pipe = [_program.find(), "connect", *flags], subprocess.PIPE
        direct = self._direct = DirectSocket() if _direct.IS_SUPPORTED and GEVENT not in sys.modules else None
        with direct.theirs if direct else contextlib.nullcontext():
            # In a session of its own, it still releases locks after Ctrl-C.
            self._process = subprocess.Popen(
                command,
                stdin=direct.theirs.fileno() if direct else pipe,
                stdout=pipe,
                stderr=pipe,
                bufsize=0,
                env=_program.environment(url),
                start_new_session=True,
            )
        sink = direct or self._process.stdin
        assert sink and self._process.stdout and self._process.stderr
        self._close_sink = sink.close
        self._log = self._process.stderr
        self._log_tail = b""
        self._owner = os.getpid()
        self._log_has_ended = threading.Event()
        _cooperate(self._log.fileno())
        threading.Thread(target=self._forward_log, name="esker-log", daemon=True).start()
        super().__init__(self._process.stdout.fileno(), sink.fileno(), on_job)
        if direct:
            self._ask_for_direct_answers(direct)

    def is_open(self) -> bool:
        """After a serverless host has thawed this process, the reader may not have noticed the program's end yet."""
        return super().is_open() and self._process.poll() is None

    def close(self) -> None:
        assert self._process.stdout
        with self._writing:
            self._sink = -1
            self.idle_sockets = []
            if self._direct:
                self._direct.stop_writing()
            else:
                self._close_sink()
        self._process.wait()
        self.has_ended.wait()
        self._log_has_ended.wait(LOG_TIMEOUT)
        self._process.stdout.close()
        self._direct = None

    def disown(self) -> list[Receiver]:
        """Also closes the child's copies of the pipes, which would keep the process alive."""
        receivers = super().disown()
        assert self._process.stdout
        self._close_sink()
        # gevent aborts if a descriptor is closed while a greenlet waits for it.
        if GEVENT not in sys.modules:
            self._process.stdout.close()
            self._log.close()
        self._process.returncode = 0
        return receivers

    def _ask_for_direct_answers(self, direct: DirectSocket) -> None:
        """`ESKER_PROGRAM` may name a release that has none."""

        def receive(answer: Message) -> None:
            self.receivers.pop("r0", None)
            if answer == ("ok", {"value": True}):
                self.idle_sockets.append(direct)

        self.receivers["r0"] = receive
        self.send("r0", ("direct", "{}"))

    def _forward_log(self) -> None:
        with self._log:
            while os.getpid() == self._owner:
                try:
                    chunk = os.read(self._log.fileno(), 1 << 16)
                except BlockingIOError:
                    _wait_until_ready(self._log.fileno(), select.POLLIN)
                    continue
                if not chunk:
                    break
                self._log_tail = (self._log_tail + chunk)[-LOG_TAIL:]
                with contextlib.suppress(OSError):
                    os.write(2, chunk)
        self._log_has_ended.set()

    def _reason_of_end(self) -> str:
        self._log_has_ended.wait(LOG_TIMEOUT)
        return self._log_tail.decode(errors="replace").strip().removeprefix("error: ") or "it was closed or killed"
