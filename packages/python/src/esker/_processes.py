"""What the system knows about a worker's process and those that it has started."""

import contextlib
import os
import signal
import sys
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

HAS_PROC = os.path.exists("/proc/self/statm")

# Ends the search for subprocesses if a task's threads keep starting more.
MAX_GENERATIONS = 100


class Process(NamedTuple):
    id: int
    parent: int
    group: int
    start_tick: int


def resident_mib() -> float:
    """Without /proc, this is the peak."""
    if HAS_PROC:
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 2**20
    import resource

    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / (2**20 if sys.platform == "darwin" else 2**10)


def freeze_started_since(moment: float) -> list[int]:
    """Stops the processes that this one has started since a time of `time.monotonic`, also in other sessions, and theirs.

    Parents come first, here and in the result, so that no shell sees a command end and starts the next (WORK-45).
    """
    if not HAS_PROC:
        return []
    since_boot = time.clock_gettime(time.CLOCK_BOOTTIME) - (time.monotonic() - moment)
    first_tick = int(since_boot * os.sysconf("SC_CLK_TCK")) - 1

    frozen: list[int] = []
    for _ in range(MAX_GENERATIONS):
        parents = {os.getpid(), *frozen}
        recent = [each for each in _others() if each.start_tick >= first_tick and each.id not in parents]
        found = {each.id: each for each in recent if each.parent in parents or each.group == os.getpid()}
        generation = [each.id for each in found.values() if each.parent not in found]
        if not generation:
            break
        kill(generation, signal.SIGSTOP)
        frozen += generation
    return frozen


def kill(processes: Iterable[int], number: int | None = None) -> None:
    """Sends SIGKILL by default."""
    for process in processes:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.kill(process, number or signal.SIGKILL)


def kill_rest_of_group() -> None:
    """Spares this process, so that it can flush its files, and its parent, which may be a wrapper script."""
    rest = [process.id for process in _others() if process.group == os.getpgrp() and process.id != os.getppid()]
    kill(rest, signal.SIGSTOP)
    kill(rest)


def _others() -> Iterator[Process]:
    for name in os.listdir("/proc"):
        if name.isdigit() and int(name) != os.getpid():
            # It may have ended.
            with contextlib.suppress(OSError, IndexError):
                fields = Path(f"/proc/{name}/stat").read_bytes().rpartition(b")")[2].split()
                yield Process(int(name), int(fields[1]), int(fields[2]), int(fields[19]))
