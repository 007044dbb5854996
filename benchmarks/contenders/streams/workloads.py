"""The workloads of benchmarks/streams.py. Each script beside this one takes `WORKLOAD URL SECONDS`, and prints `result NUMBER`.

A workload checks that its work was stored or delivered. The store must be new.
"""

import bisect
import random
import statistics
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

WORKLOAD, URL = sys.argv[1:3]
SECONDS = float(sys.argv[3])

PAYLOAD = {"order": 7, "text": "x" * 230}
BATCH = 100
THREADS = 16
WORK_SECONDS = 0.005

# The events and jobs that wait at the start. They last about SECONDS.
BACKLOG = 1000 * max(1, round(100 * SECONDS))
JOBS_ALONE = BATCH * max(3, round(15 * SECONDS))
JOBS_IN_BATCHES = BATCH * max(3, round(300 * SECONDS))

# The share of a workload that comes before its measured part.
WARM_UP = 0.2

# These fill a write-ahead log of SQLite, which has 40 MB in both libraries. Overwriting it is faster than extending it.
FILLER = {"text": "x" * 500_000}
FILLER_EVENTS = min(100, round(100 * SECONDS))

Call = Callable[[], object]


class Contender(ABC):
    """One library on one store. Each method that writes commits before it returns."""

    @abstractmethod
    def publish(self) -> None:
        """Publishes `PAYLOAD`."""

    @abstractmethod
    def publish_batch(self) -> None:
        """Publishes it `BATCH` times in one transaction of the app."""

    @abstractmethod
    def transaction(self, work: Call) -> Call:
        """Returns a function for one thread. It stores a row of the app, publishes, calls `work`, and commits."""

    @abstractmethod
    def count_events(self) -> int: ...

    @abstractmethod
    def follow(self, on_event: Callable[[Any], bool]) -> None:
        """Passes on each decoded payload from the stream's start, and waits for more, until `on_event` returns false."""

    @abstractmethod
    def notify(self) -> None: ...

    @abstractmethod
    def listen(self, on_wake: Call) -> None:
        """Calls `on_wake` once it listens, and then for each notification."""

    @abstractmethod
    def lock_and_release(self) -> None: ...


class JobContender(Contender):
    @abstractmethod
    def enqueue(self) -> None: ...

    @abstractmethod
    def enqueue_batch(self) -> None:
        """Enqueues `BATCH` jobs."""

    @abstractmethod
    def count_jobs(self) -> int: ...

    @abstractmethod
    def work(self) -> None:
        """Passes each job to `JOB_COUNTER.count`, and acknowledges it."""


def report(label: str, number: float) -> None:
    print(label, number, flush=True)


def expect(found: object, expected: object, what: str) -> None:
    if found != expected:
        sys.exit(f"{WORKLOAD}: expected {expected} {what}, but found {found}")


class Counter:
    """Reports the rate of a known number of payloads when the last arrives."""

    def __init__(self, total: int) -> None:
        self.total, self._seen, self._began = total, 0, 0.0
        # Whole batches, so that the measured part has as many reads or claims as it needs.
        self._warm_up = BATCH * max(1, round(total * WARM_UP / BATCH))

    def count(self, payload: Any) -> bool:
        """Returns whether more will come."""
        if payload != PAYLOAD:
            expect(payload, PAYLOAD, "as the payload")
        self._seen += 1
        if self._seen == self._warm_up:
            self._began = time.monotonic()
        elif self._seen == self.total:
            report("result", (self.total - self._warm_up) / (time.monotonic() - self._began))
        return self._seen < self.total


JOB_COUNTER = Counter(JOBS_IN_BATCHES if WORKLOAD == "work-batch" else JOBS_ALONE)


def repeat(calls: Sequence[Call], seconds: float) -> tuple[int, float]:
    """Repeats each call in a thread of its own. Returns how many were made, and their rate."""
    began = time.monotonic()
    ends: list[float] = []

    def loop(call: Call) -> None:
        while not ends or ends[-1] < seconds:
            call()
            ends.append(time.monotonic() - began)

    with ThreadPoolExecutor(len(calls)) as threads:
        list(threads.map(loop, calls))

    # The rate ends with the first thread, because the others may sleep in SQLite's busy handler for much longer.
    ends.sort()
    in_time = bisect.bisect_left(ends, seconds) + 1
    return len(ends), in_time / ends[in_time - 1]


def measure_rate(calls: Sequence[Call], count_stored: Callable[[], int] | None = None, each: int = 1) -> None:
    """Each call stores `each` events or jobs."""
    warm_up, _ = repeat(calls, SECONDS * WARM_UP)
    made, rate = repeat(calls, SECONDS)
    if count_stored:
        expect(count_stored(), (warm_up + made) * each, "in the store")
    report("result", rate * each)


def measure_delay(send: Call, receiver: str) -> None:
    """Reports the median milliseconds from the start of `send` until another process has the message."""
    command = [sys.executable, sys.argv[0], receiver, *sys.argv[2:]]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout
            process.stdout.readline()
            delays = []
            for _ in range(max(10, round(200 * SECONDS))):
                # An uneven pause keeps the messages out of step with a receiver that polls.
                time.sleep(random.uniform(0.002, 0.006))
                began = time.monotonic()
                send()
                delays.append(float(process.stdout.readline().removeprefix("at ")) - began)
        finally:
            process.kill()
    report("result", 1000 * statistics.median(delays[round(len(delays) * WARM_UP) :]))


def report_arrival(*_: object) -> bool:
    report("at", time.monotonic())
    return True


def is_first_process() -> bool:
    """Whether this process must prepare the store."""
    return WORKLOAD not in ("follow", "listen")


def run(contender: Contender) -> None:
    match WORKLOAD:
        case "publish":
            measure_rate([contender.publish], contender.count_events)
        case "publish-batch":
            measure_rate([contender.publish_batch], contender.count_events, BATCH)
        case "transactions" | "transactions-at-commit":
            measure_rate([contender.transaction(lambda: None) for _ in range(THREADS)], contender.count_events)
        case "slow-transactions" | "slow-transactions-at-commit":
            calls = [contender.transaction(lambda: time.sleep(WORK_SECONDS)) for _ in range(THREADS)]
            measure_rate(calls, contender.count_events)
        case "replay":
            for _ in range(BACKLOG // BATCH):
                contender.publish_batch()
            contender.follow(Counter(BACKLOG).count)
        case "lock":
            measure_rate([contender.lock_and_release])
        case "deliver":
            # The receiver reports this event once it follows the stream.
            contender.publish()
            measure_delay(contender.publish, "follow")
        case "follow":
            contender.follow(report_arrival)
        case "wake":
            measure_delay(contender.notify, "listen")
        case "listen":
            contender.listen(report_arrival)
        case "enqueue" if isinstance(contender, JobContender):
            measure_rate([contender.enqueue], contender.count_jobs)
        case "work" | "work-batch" if isinstance(contender, JobContender):
            for _ in range(JOB_COUNTER.total // BATCH):
                contender.enqueue_batch()
            contender.work()
        case _:
            sys.exit(f"{sys.argv[0]} has no workload {WORKLOAD!r}")
