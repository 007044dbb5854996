"""The store's URL for an entry of `DATABASES`."""

import os
import re
from typing import Any
from urllib.parse import quote, urlencode

from .._errors import Error

# These are arguments of psycopg. All others are parameters of libpq.
DRIVER_ARGUMENTS = {"autocommit", "connection_factory", "context", "cursor_factory", "prepare_threshold", "row_factory"}

# The program refuses these. A site that has them still starts, and a system check warns of them.
UNSUPPORTED = {"require_auth", "requirepeer", "sslcrldir", "sslpassword"}
UNSUPPORTED_VALUES = [
    ("gssencmode", "require"),
    ("min_protocol_version", "3.2"),
    ("min_protocol_version", "latest"),
    ("sslcertmode", "require"),
]


def unsupported(options: dict[str, Any]) -> set[str]:
    return {name for name, value in options.items() if name in UNSUPPORTED or (name, value) in UNSUPPORTED_VALUES}


def store_url(connection: Any) -> str:
    if connection.vendor == "sqlite":
        if connection.is_in_memory_db():
            raise Error("jobs cannot run on a database in memory; give it a file, in tests with `TEST: {'NAME': …}`")
        # Django reads `file:app.db` as a URI, even if a file has that name.
        name = str(connection.settings_dict["NAME"])
        return f"sqlite:///{name}{'&' if '?' in name else '?'}uri=true" if name.startswith("file:") else name
    given = connection.get_connection_params()
    skipped = DRIVER_ARGUMENTS | unsupported(given)
    query = {name: value for name, value in given.items() if name not in skipped and value is not None}
    if role := connection.settings_dict["OPTIONS"].get("assume_role"):
        escaped = re.sub(r"[\\\s]", r"\\\g<0>", role)
        query["options"] = f"{query.get('options', os.environ.get('PGOPTIONS', ''))} -c role={escaped}".lstrip()
    database = quote(query.pop("dbname", ""), safe="")
    return f"postgres:///{database}?{urlencode(query, quote_via=quote)}"
