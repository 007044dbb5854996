"""Temporary stores on PostgreSQL, SQLite and Redis for the contenders of packages.py and streams.py."""

import shutil
import socket
import sqlite3
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import harness

REDIS = "Redis"
POLL_SECONDS = 0.01


def output_of(*command: str | Path) -> str:
    return subprocess.check_output(command, env=harness.ENVIRONMENT, text=True)


@dataclass(frozen=True)
class Store(ABC):
    url: str

    @abstractmethod
    def count(self, query: str) -> int:
        """The number of rows of a SQL query. On Redis, the query is a Lua expression for that number."""

    def wait_until_empty(self, query: str) -> None:
        while self.count(query):
            time.sleep(POLL_SECONDS)


class Postgres(Store):
    def sql(self, statement: str) -> str:
        return output_of(harness.postgres_program("psql"), "-XAtqc", statement, self.url)

    def count(self, query: str) -> int:
        return int(self.sql(f"SELECT count(*) FROM ({query}) counted"))

    def wait_until_empty(self, query: str) -> None:
        # A new connection for each poll would take CPU time from the worker.
        self.sql(f"DO $$ BEGIN WHILE EXISTS ({query}) LOOP PERFORM pg_sleep({POLL_SECONDS}); END LOOP; END $$")

    @property
    def name(self) -> str:
        return self.url.rpartition("/")[2]

    def create_database(self, template: str = "template1") -> "Postgres":
        """Creates another database on the same server."""
        name = f"bench_{time.time_ns()}"
        self.sql(f"CREATE DATABASE {name} TEMPLATE {template}")
        return Postgres(self.url.removesuffix(self.name) + name)


class Sqlite(Store):
    def count(self, query: str) -> int:
        with closing(sqlite3.connect(f"{Path(self.url).as_uri()}?mode=ro", uri=True)) as connection:
            return int(connection.execute(f"SELECT count(*) FROM ({query})").fetchone()[0])


class Redis(Store):
    def count(self, query: str) -> int:
        return int(output_of("redis-cli", "-u", self.url, "EVAL", f"return {query}", "0"))


@contextmanager
def postgres(parent: Path, *settings: str) -> Iterator[Postgres]:
    """Starts a server, and yields its maintenance database."""
    with harness.postgres(parent, *settings) as url:
        yield Postgres(f"{url}/postgres")


@contextmanager
def sqlite(parent: Path) -> Iterator[Store]:
    with harness.scratch(parent) as folder:
        yield Sqlite(str(folder / "jobs.db"))


@contextmanager
def redis(parent: Path) -> Iterator[Store]:
    """Starts a server that flushes every write before it replies."""
    if not shutil.which("redis-server"):
        sys.exit("redis-server was not found: install Redis")
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    url = f"redis://127.0.0.1:{port}"
    durability = "--appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0 --save ''"
    with harness.peer(parent, url, f"exec redis-server --bind 127.0.0.1 --port {port} {durability}"):
        yield Redis(url)
