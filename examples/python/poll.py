"""A live poll. A consumer counts the votes, and browsers follow the counts as server-sent events.

It needs the packages esker and sqlalchemy, and psycopg for PostgreSQL.

    python poll.py migrate
    python poll.py work                       # any number of these
    python poll.py serve
    curl -X POST localhost:8000/votes/tea
    curl -N localhost:8000/counts             # add -H 'Last-Event-ID: 7' to resume
    esker stream rewind votes counter         # counts all votes again
"""

import asyncio
import contextlib
import json
import os
import sys

import esker
from sqlalchemy import create_engine, event, text

URL = os.environ.get("DATABASE_URL", "sqlite:///poll.db")

app = esker.App(URL)
if URL.startswith("sqlite"):
    database = create_engine(URL, connect_args={"timeout": 60})
    event.listen(database, "connect", lambda connection, _: esker.prepare_sqlite(connection))
else:
    database = create_engine(URL, pool_pre_ping=True)

ADD_VOTE = text(
    "INSERT INTO counts VALUES (:choice, 1) ON CONFLICT (choice) DO UPDATE SET votes = counts.votes + 1 RETURNING votes"
)


@app.consumer("votes", "counter", ttl=5)
def count(batch: esker.Batch) -> None:
    """The counts, their announcements and the offset commit together, so each vote counts once."""
    with database.begin() as connection:
        if batch.saved_offset == 0:
            connection.execute(text("DELETE FROM counts"))

        changes = [
            {"choice": vote.payload, "votes": connection.scalar(ADD_VOTE, {"choice": vote.payload})} for vote in batch
        ]
        app.publish_many_at_commit("counts", changes, connection=connection)
        batch.save(connection)


async def send_counts(client: asyncio.StreamWriter, after: int) -> None:
    """An event's offset is its id, so a browser that reconnects misses nothing."""
    client.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nConnection: close\r\n\r\n")
    with contextlib.suppress(ConnectionError), contextlib.closing(client):
        async for change in app.asubscribe("counts", after=after):
            client.write(f"id: {change.offset}\ndata: {json.dumps(change.payload)}\n\n".encode())
            await client.drain()


async def respond(request: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
    """A framework would do this part."""
    with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError), contextlib.closing(client):
        first_line, *lines = (await request.readuntil(b"\r\n\r\n")).decode().splitlines()
        method, path, _ = first_line.split()
        headers = {name.lower(): value for name, _, value in (line.partition(":") for line in lines)}

        if method == "POST" and path.startswith("/votes/"):
            await app.apublish("votes", path.removeprefix("/votes/"))
            client.write(b"HTTP/1.1 204 No Content\r\nConnection: close\r\n\r\n")
        elif method == "GET" and path == "/counts":
            sending = asyncio.create_task(send_counts(client, int(headers.get("last-event-id", 0))))
            try:
                # This returns when the client has gone.
                await request.read(1)
            finally:
                sending.cancel()
        else:
            client.write(b"HTTP/1.1 404 Not Found\r\nConnection: close\r\n\r\n")


async def serve() -> None:
    server = await asyncio.start_server(respond, "127.0.0.1", int(os.environ.get("PORT", "8000")), backlog=1024)
    await server.serve_forever()


def migrate() -> None:
    app.migrate()
    with database.begin() as connection:
        connection.execute(text("CREATE TABLE IF NOT EXISTS counts (choice TEXT PRIMARY KEY, votes INTEGER NOT NULL)"))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["migrate"]:
            migrate()
        case ["work"]:
            app.work()
        case ["serve"]:
            asyncio.run(serve())
        case _:
            sys.exit(__doc__)
