"""What the contenders in Python share. packages.py describes their commands."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable

COMMAND, URL, *NUMBERS = sys.argv[1:]
JOBS, STEPS, CONCURRENCY = map(int, NUMBERS)


def report() -> None:
    sys.stdout.write(f"at {time.monotonic()}\n")
    sys.stdout.flush()


def marks() -> list[bool]:
    return [number in (0, JOBS - 1) for number in range(JOBS)]


async def ping(enqueue: Callable[[], Awaitable[object]]) -> None:
    while await asyncio.to_thread(sys.stdin.readline):
        await enqueue()
        report()


async def nothing() -> int:
    return 1
