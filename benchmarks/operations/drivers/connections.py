"""An application's own connection to the store's database."""

import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any


@cache
def connect(url: str) -> Any:
    if url.startswith("postgres://"):
        # The import is slow, and most processes do not need it.
        import psycopg

        return psycopg.connect(url, autocommit=True)
    connection = sqlite3.connect(url, isolation_level=None, check_same_thread=False)
    connection.execute("PRAGMA wal_autocheckpoint = 0")
    return connection


@contextmanager
def transaction(url: str) -> Iterator[Any]:
    connection = connect(url)
    connection.execute("BEGIN" if url.startswith("postgres://") else "BEGIN IMMEDIATE")
    yield connection
    connection.execute("COMMIT")
