"""The loop of the drivers in Python: one call on each line, and one reply for each call."""

import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

URL = sys.argv[1] if len(sys.argv) > 1 else ""
IS_POSTGRES = URL.startswith("postgres://")
SPEC = "@every 1h"


@dataclass(frozen=True)
class Call:
    """The arguments of a call, as fixtures.py defines them."""

    group: str
    operation: str
    name: str
    names: list[str]
    item: str
    id: int
    token: int
    count: int
    text: str
    options: list[Any]

    @property
    def payload(self) -> dict[str, str]:
        return {"text": self.text}

    @property
    def payloads(self) -> list[dict[str, str]]:
        return [self.payload] * self.count


Operations = Mapping[str, Callable[[Call], object]]


def serve(operations: Operations, usage: Callable[[], dict[str, float]] = dict) -> None:
    print("{}", flush=True)
    for line in sys.stdin:
        call = Call(**json.loads(line))
        result = operations[call.operation](call)
        print(json.dumps({"result": summary(result), **usage()}), flush=True)


def summary(result: object) -> int | None:
    """Zero if the call had no effect. A tuple has the results of several calls."""
    match result:
        case tuple():
            return min(1 if part is None else part for part in map(summary, result))
        case list():
            return len(result)
        case None | int():
            return result
    return 1
