#!/usr/bin/env python3
"""Places an order in the database of examples/shop, from a program that knows nothing of Esker but its SQL.

    python3 order.py shop.db tea ada@example.com
    python3 order.py postgres://app@localhost/shop tea ada@example.com

The order, its mail, its event and its webhook commit together. The shop, if it runs, sends the mail at once, and otherwise
when it starts. docs/reference/sql.md describes the SQL.
"""

import json
import sqlite3
import subprocess
import sys
from contextlib import closing


def on_sqlite(path, item, email):
    with closing(sqlite3.connect(path, timeout=60, isolation_level=None)) as db:
        # SQLite older than 3.51.3 must leave the checkpoints to the shop.
        db.execute("PRAGMA wal_autocheckpoint = 0")
        db.execute("BEGIN IMMEDIATE")
        order = db.execute("INSERT INTO orders (item, email) VALUES (?, ?)", (item, email)).lastrowid
        mail, event = payloads(order, item, email)
        db.execute("INSERT INTO esker_enqueue_job (queue, payload) VALUES ('mails', ?)", (mail,))
        db.execute("INSERT INTO esker_publish_event (stream, payload) VALUES ('orders', ?)", (event,))
        db.execute("INSERT INTO esker_enqueue_delivery (outbox, payload) VALUES ('warehouse', ?)", (event,))
        db.execute("COMMIT")
    return order


def on_postgres(psycopg, url, item, email):
    # The transaction commits at the end of the block.
    with psycopg.connect(url) as db:
        placed = db.execute("INSERT INTO orders (item, email) VALUES (%s, %s) RETURNING id", (item, email))
        order = placed.fetchone()[0]
        mail, event = payloads(order, item, email)
        db.execute("SELECT esker.enqueue_job('mails', %s)", (mail,))
        db.execute("SELECT esker.publish_event('orders', %s)", (event,))
        db.execute("SELECT esker.enqueue_delivery('warehouse', %s)", (event,))
    return order


def with_psql(url, item, email):
    """Does the same without a driver."""
    script = r"""
        BEGIN;
        INSERT INTO orders (item, email) VALUES (:'item', :'email') RETURNING id, to_json(orders) AS event \gset
        SELECT json_build_object('to', :'email', 'text', 'your ' || :'item' || ' is on its way') AS mail \gset
        SELECT esker.enqueue_job('mails', :'mail') \g /dev/null
        SELECT esker.publish_event('orders', :'event') \g /dev/null
        SELECT esker.enqueue_delivery('warehouse', :'event') \g /dev/null
        COMMIT;
        \echo :id
    """
    command = ["psql", url, "--quiet", "--no-psqlrc", "-v", "ON_ERROR_STOP=1", "-v", f"item={item}", "-v", f"email={email}"]
    return int(subprocess.run(command, input=script, text=True, check=True, stdout=subprocess.PIPE).stdout)


def payloads(order, item, email):
    """The mail and the event, as the shop writes them."""
    mail = {"to": email, "text": f"your {item} is on its way"}
    event = {"id": order, "item": item, "email": email}
    return json.dumps(mail), json.dumps(event)


def main():
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    database, item, email = sys.argv[1:]
    if not database.startswith("postgres"):
        order = on_sqlite(database, item, email)
    else:
        try:
            import psycopg
        except ImportError:
            order = with_psql(database, item, email)
        else:
            order = on_postgres(psycopg, database, item, email)
    print(f"order {order} is placed")


if __name__ == "__main__":
    main()
