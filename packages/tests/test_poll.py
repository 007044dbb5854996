"""The example of a live poll, with a thousand browsers."""

import asyncio
import json
import random
import resource
import shutil
import socket
import sys
from collections import Counter

import pytest
from conftest import MAX_WAIT, ROOT, until

BROWSERS = 1000
CHOICES = ["tea", "coffee", "water"]
VOTES_PER_ROUND = 10

repeat = pytest.mark.full_matrix


class Poll:
    """The example's processes, on a world's store."""

    def __init__(self, world, language):
        self.world = world
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port = listener.getsockname()[1]
        world.environment["PORT"] = str(self.port)

        if language == "python":
            scheme = "postgresql+psycopg:" if world.is_postgres else "sqlite:///"
            world.environment["DATABASE_URL"] = scheme + world.url.removeprefix("postgres:")
            self.command = [sys.executable, shutil.copy(ROOT / "examples/python/poll.py", world.folder)]
        else:
            modules = world.folder / "node_modules"
            modules.mkdir()
            (modules / "esker").symlink_to(ROOT / "packages/node")
            for name in ("better-sqlite3", "pg"):
                (modules / name).symlink_to(ROOT / "packages/node/node_modules" / name)
            self.command = ["node", shutil.copy(ROOT / "examples/node/poll.mjs", world.folder)]
        world.run(*self.command, "migrate", check=True)

    def start(self):
        for role in ("work", "work", "serve"):
            self.world.start(*self.command, role)

    async def request(self, head):
        """Tries until the server answers, as a browser does."""
        while True:
            try:
                reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
            except OSError:
                await asyncio.sleep(0.5)
                continue
            writer.write(f"{head}\r\nHost: poll\r\n\r\n".encode())
            return reader, writer

    async def vote(self, choice):
        reader, writer = await self.request(f"POST /votes/{choice} HTTP/1.1")
        assert b" 204 " in await reader.readline()
        writer.close()

    async def follow(self, seen, rng):
        """Collects the events, and leaves after a few to resume from the last."""
        while True:
            reader, writer = await self.request(f"GET /counts HTTP/1.1\r\nLast-Event-ID: {seen[-1][0] if seen else 0}")
            leaves_at = len(seen) + rng.randint(5, 60)
            try:
                while len(seen) < leaves_at:
                    await reader.readuntil(b"id: ")
                    id, data = (await reader.readuntil(b"\n\n")).split(b"\ndata: ")
                    seen.append((int(id), data))
            except (asyncio.IncompleteReadError, ConnectionError):
                pass
            finally:
                writer.close()


def counted(votes):
    """The events that counting the votes from the start must publish."""
    return [{"choice": choice, "votes": votes[: number + 1].count(choice)} for number, choice in enumerate(votes)]


@pytest.mark.parametrize(
    ("engine", "language"),
    [
        ("postgres", "python"),
        ("sqlite", "node"),
        pytest.param("sqlite", "python", marks=repeat),
        pytest.param("postgres", "node", marks=repeat),
    ],
)
def test_work_63_a_thousand_browsers_get_each_count_once_through_a_kill_and_a_rebuild(request, engine, language):
    _, most_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(most_files, 8192), most_files))
    world = request.getfixturevalue(f"on_{engine}")
    poll = Poll(world, language)
    rng = random.Random(1)
    votes = []
    browsers = [[] for _ in range(BROWSERS)]

    async def vote_round():
        for choice in rng.choices(CHOICES, k=VOTES_PER_ROUND):
            await poll.vote(choice)
            votes.append(choice)

    async def all_have(count):
        while min(map(len, browsers)) < count:
            await asyncio.sleep(0.05)

    async def scenario():
        poll.start()
        following = [asyncio.create_task(poll.follow(seen, rng)) for seen in browsers]
        await vote_round()
        await all_have(len(votes))

        # The last votes are still on their way.
        await vote_round()
        await asyncio.to_thread(world.kill_processes)
        poll.start()
        await vote_round()
        await all_have(len(votes))

        # The rebuild begins while new votes are counted.
        seeking = asyncio.to_thread(world.esker, "stream", "rewind", "votes", "counter", "--json")
        moved, _ = await asyncio.gather(seeking, vote_round())
        expected = counted(votes[: json.loads(moved)["from"]]) + counted(votes)
        await all_have(len(expected))
        for task in following:
            task.cancel()
        return expected

    expected = asyncio.run(asyncio.wait_for(scenario(), 3 * MAX_WAIT))
    assert [(id, json.loads(data)) for id, data in browsers[0]] == list(enumerate(expected, 1))
    assert all(seen == browsers[0] for seen in browsers)
    until(lambda: world.app.saved_offset("votes", "counter") == len(votes))
    assert dict(world.sql("SELECT choice, votes FROM counts")) == Counter(votes)
