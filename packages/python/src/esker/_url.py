"""Translates the database URL of an app into the URL of a store (WORK-19)."""

import os
import re
import sqlite3
from urllib.parse import quote, unquote

from ._errors import Error
from ._sql import OLDEST_SQLITE, PublicOrDefault

DEFAULT_SCHEMA = "esker"

# These parameters tune the pool or the driver of Prisma, SQLAlchemy, asyncpg, psycopg or sqlite3.
DRIVER_PARAMETERS = {
    "async_fallback",
    "cache",
    "cached_statements",
    "check_same_thread",
    "command_timeout",
    "connection_limit",
    "detect_types",
    "isolation_level",
    "max_cacheable_statement_size",
    "max_cached_statement_lifetime",
    "max_connection_lifetime",
    "max_idle_connection_lifetime",
    "pgbouncer",
    "pool_timeout",
    "prepare_threshold",
    "prepared_statement_cache_size",
    "socket_timeout",
    "statement_cache_size",
    "timeout",
    "uri",
}

SSL_MODES = {
    f"ssl={mode}": f"sslmode={mode}" for mode in ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
} | {"ssl=false": "sslmode=disable"}

INVALID_URL = "give a SQLite file as `app.db` or `sqlite:///app.db`, or a URL like `postgres://user@host/name`"


def locate(url: str | os.PathLike[str]) -> tuple[str, str]:
    """Returns the URL for the program, and the schema of Esker's tables, escaped for a quoted identifier."""
    if url is None:
        raise TypeError("the database URL is None; is its environment variable set?")
    text = os.fspath(url)
    if postgres := re.fullmatch(r"(postgres(?:ql)?)(?:\+\w+)?(://.*)", text, re.DOTALL):
        return _locate_postgres(postgres[1] + postgres[2])
    path, query = _split_sqlite(text)
    if sqlite3.sqlite_version_info < OLDEST_SQLITE:
        raise Error(
            f"this Python has SQLite {sqlite3.sqlite_version}, which could not read the file any more; Esker needs 3.37"
        )
    parameters = "&".join(["adopt=true", *_store_parameters(query)])
    # Workers may change their folder.
    return f"sqlite:{quote(os.path.realpath(path))}?{parameters}", DEFAULT_SCHEMA


def _locate_postgres(url: str) -> tuple[str, str]:
    # A password may contain a `?`.
    login = re.match(r"\w+://[^:/?@]*:[^/@]*@", url)
    start = login.end() if login else 0
    server, mark, query = url[start:].partition("?")
    parameters = _translate_tls(_store_parameters(query))
    schema = unquote(_value(parameters, "schema") or DEFAULT_SCHEMA).replace('"', '""')
    if schema == "public":
        parameters = [*_without(parameters, "schema"), "prefer_schema=public"]
        schema = PublicOrDefault(schema)
    return f"{url[:start]}{server}{mark if parameters else ''}{'&'.join(parameters)}", schema


def _translate_tls(given: list[str]) -> list[str]:
    """Rewrites the TLS parameters of asyncpg and Prisma as libpq's."""
    parameters = [SSL_MODES.get(pair, pair) for pair in given]
    accept = _value(given, "sslaccept")
    if accept not in ("strict", "accept_invalid_certs"):
        return parameters
    # For Prisma, `sslcert` is the certificate of the server's authority.
    parameters = _without(parameters, "sslaccept", "sslcert")
    if accept != "strict" or _value(parameters, "sslmode") == "disable":
        return parameters
    authority = _value(given, "sslrootcert") or _value(given, "sslcert") or "system"
    return [*parameters, "sslmode=verify-full", f"sslrootcert={authority}"]


def _split_sqlite(url: str) -> tuple[str, str]:
    """Returns the path and the query."""
    if (url.startswith("file:") or url == ":memory:") and os.path.isfile(url):
        raise ValueError(f"`{url}` is the name of a file, but is not read as a path; write `./{url}`")
    location, _, query = url.partition("?")
    if sqlalchemy := re.fullmatch(r"sqlite(?:\+(?:pysqlite|aiosqlite))?:///(.*)", location):
        path = sqlalchemy[1]
        is_uri = path.startswith("file:") and "uri=true" in query.lower().split("&")
        path = _path_of_file_uri(path) if is_uri else unquote(path)
    elif url.startswith("file:"):
        path = _path_of_file_uri(location)
        # Before version 7, Prisma resolves a relative path from the folder of its schema.
        if not os.path.exists(path) and os.path.isfile(beside_schema := os.path.join("prisma", path)):
            path = beside_schema
    elif re.search(r"://|\b(host|dbname)=", url):
        raise ValueError(INVALID_URL)
    elif url.startswith("sqlite:"):
        path = unquote(location.removeprefix("sqlite:"))
    else:
        path = url
        query = ""
    if not path or path == ":memory:" or "mode=memory" in query.split("&"):
        raise ValueError(f"workers cannot open a database in memory; {INVALID_URL}")
    return path, query


def _path_of_file_uri(uri: str) -> str:
    path = re.sub(r"^file:(//(localhost)?(?=/))?", "", uri)
    if path.startswith("//"):
        raise ValueError(INVALID_URL)
    return unquote(path)


def _store_parameters(query: str) -> list[str]:
    """Keeps unknown parameters, so that the program reports typos."""
    return _without(query.split("&"), "", *DRIVER_PARAMETERS)


def _without(parameters: list[str], *names: str) -> list[str]:
    return [pair for pair in parameters if pair.partition("=")[0] not in names]


def _value(parameters: list[str], name: str) -> str | None:
    """The last value applies, as in the program."""
    return next((pair.partition("=")[2] for pair in reversed(parameters) if pair.startswith(f"{name}=")), None)
