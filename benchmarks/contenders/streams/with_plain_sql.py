"""A table on PostgreSQL, with `NOTIFY`. Its ids are not in commit order, so a reader can miss events."""

import json
from collections.abc import Callable
from typing import Any

import psycopg
import workloads
from workloads import BATCH, PAYLOAD, URL, Call

TABLES = """
CREATE TABLE events (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, payload text);
CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, item text);
CREATE TABLE locks (name text PRIMARY KEY, expires_at timestamptz)"""

PUBLISH = "WITH stored AS (INSERT INTO events (payload) VALUES (%s)) SELECT pg_notify('orders', '')"
PUBLISH_BATCH = """
WITH stored AS (INSERT INTO events (payload) SELECT json_array_elements(%s::json)) SELECT pg_notify('orders', '')"""
READ = "SELECT id, payload FROM events WHERE id > %s ORDER BY id LIMIT 1000"
LOCK = """
INSERT INTO locks VALUES ('report', now() + interval '30 s')
ON CONFLICT (name) DO UPDATE SET expires_at = excluded.expires_at WHERE locks.expires_at < now()"""


class PlainSql(workloads.Contender):
    def __init__(self) -> None:
        self.connection = psycopg.connect(URL, autocommit=True)
        if workloads.is_first_process():
            self.connection.execute(TABLES)

    def publish(self) -> None:
        self.connection.execute(PUBLISH, [json.dumps(PAYLOAD)])

    def publish_batch(self) -> None:
        with self.connection.transaction():
            self.connection.execute(PUBLISH_BATCH, [json.dumps([PAYLOAD] * BATCH)])

    def transaction(self, work: Call) -> Call:
        connection = psycopg.connect(URL)

        def order() -> None:
            connection.execute("INSERT INTO orders (item) VALUES ('tea')")
            connection.execute(PUBLISH, [json.dumps(PAYLOAD)])
            work()
            connection.commit()

        return order

    def count_events(self) -> int:
        [(count,)] = self.connection.execute("SELECT count(*) FROM events")
        return int(count)

    def follow(self, on_event: Callable[[Any], bool]) -> None:
        self.connection.execute("LISTEN orders")
        after = 0
        while True:
            rows = self.connection.execute(READ, [after]).fetchall()
            for _, payload in rows:
                if not on_event(json.loads(payload)):
                    return
            if rows:
                after = rows[-1][0]
            else:
                list(self.connection.notifies(stop_after=1))

    def notify(self) -> None:
        self.connection.execute("NOTIFY news")

    def listen(self, on_wake: Call) -> None:
        self.connection.execute("LISTEN news")
        on_wake()
        for _ in self.connection.notifies():
            on_wake()

    def lock_and_release(self) -> None:
        workloads.expect(self.connection.execute(LOCK).rowcount, 1, "lock")
        self.connection.execute("DELETE FROM locks WHERE name = 'report'")


workloads.run(PlainSql())
