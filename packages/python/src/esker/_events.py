"""The events of streams, and how they arrive from the program `esker`."""

import json
from dataclasses import dataclass
from typing import Any, NoReturn

from ._channel import Body


@dataclass(frozen=True)
class Event:
    offset: int
    key: str | None
    created_at: int
    payload: Any
    """The decoded JSON, or the bytes if the payload is not JSON that Python can decode."""
    missed: int = 0
    """The number of events right before this one that were trimmed before the reader got to them."""


def event_of(fields: Body) -> Event:
    """Decodes an event whose payload has travelled as a string."""
    # The constructor of a frozen class takes three times as long.
    event = object.__new__(Event)
    values = event.__dict__
    values["offset"] = fields["offset"]
    values["key"] = fields["key"]
    values["created_at"] = fields["created_at"]
    values["payload"] = _payload_of(fields)
    values["missed"] = fields["missed"]
    return event


def _refuse(constant: str) -> NoReturn:
    raise ValueError(f"JSON has no {constant}")


_decoder = json.JSONDecoder(parse_constant=_refuse)


def _payload_of(fields: Body) -> Any:
    text = fields["payload_json"]
    if text is None:
        return bytes.fromhex(fields["hex"])
    try:
        # This takes half the time of `decode`, which looks for white space with regular expressions.
        trimmed = text.strip(" \t\n\r")
        value, end = _decoder.raw_decode(trimmed)
    except (ValueError, RecursionError):
        return text.encode()
    return value if end == len(trimmed) else text.encode()
