"""The URLs and the connections that Python apps already have."""

import asyncio
import json
from contextlib import closing

import aiosqlite
import asyncpg
import esker
import pytest
from esker._url import locate
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import async_scoped_session, async_sessionmaker, create_async_engine
from sqlalchemy.orm import scoped_session, sessionmaker


def test_work_19_each_spelling_of_a_file_names_that_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for url in [
        "sqlite:dev.db",
        "sqlite:///dev.db",
        f"sqlite:///{tmp_path}/dev.db",
        "sqlite+aiosqlite:///./dev.db?timeout=5&check_same_thread=false",
        "sqlite:///file:dev.db?uri=true",
        "file:dev.db",
        "file:./dev.db?connection_limit=1",
        f"file://{tmp_path}/dev.db",
    ]:
        assert locate(url) == locate(tmp_path / "dev.db"), url
    (tmp_path / "prisma").mkdir()
    for existing in ("prisma/dev.db", "dev.db"):
        (tmp_path / existing).touch()
        assert locate("file:./dev.db") == locate(existing)


def test_work_19_a_store_with_the_literal_name_is_refused_with_its_spelling(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with closing(esker.App("./file:dev.db")) as before, closing(esker.App("dev.db")) as other:
        job = before.queue("mail").enqueue()
        assert other.queue("mail").job(job.id).status() is None
    (tmp_path / ":memory:").touch()
    for name in ("file:dev.db", ":memory:"):
        with pytest.raises(ValueError, match=f"write `./{name}`"):
            locate(name)
    with closing(esker.App("./file:dev.db")) as after:
        assert after.queue("mail").job(job.id).status().state == "pending"


def test_work_19_other_databases_are_refused_without_their_password():
    in_memory = ["", ":memory:", "sqlite://", "sqlite:///:memory:", "file::memory:", "file:a?mode=memory"]
    for url in [*in_memory, "mysql://app:secret@db/app", "sqlite+pysqlcipher://:secret@/a.db", "file://db/a.db"]:
        with pytest.raises(ValueError, match="give a SQLite file") as refused:
            locate(url)
        assert "secret" not in str(refused.value)


def test_work_19_translation_keeps_passwords_tls_and_typos():
    for url in ["postgres://a:b?timeout=1&c@db/app", "postgres:///app?user=a@b&sslmod=require&schema=jobs"]:
        assert locate(url)[0] == url
    for given, translated in [
        ("ssl=verify-ca", "sslmode=verify-ca"),
        ("sslaccept=strict&sslcert=ca.pem", "sslmode=verify-full&sslrootcert=ca.pem"),
        ("sslmode=require&sslaccept=accept_invalid_certs", "sslmode=require"),
    ]:
        assert locate(f"postgresql+asyncpg://db/app?{given}") == (f"postgresql://db/app?{translated}", "esker")


@pytest.mark.parametrize("schema", ["esker", "public"])
def test_work_19_the_url_of_an_orm_opens_the_store(on_postgres, schema):
    url = on_postgres.url
    if schema == "public":
        on_postgres.run(esker._program.find(), "migrate", f"--store={url}?schema=public", check=True)
    on_postgres.sql("CREATE TABLE public.users (id integer)")
    of_orm = url.replace("://", "+asyncpg://") + "?schema=public&connection_limit=5&pgbouncer=true&ssl=disable"

    async def enqueue():
        connection = await asyncpg.connect(url)
        await esker.App(of_orm).queue("mail").using(connection).aenqueue()
        await connection.close()

    with closing(esker.App(of_orm)) as app, on_postgres.connect() as connection:
        app.queue("mail").enqueue()
        app.queue("mail").using(connection).enqueue()
        connection.commit()
    asyncio.run(enqueue())
    assert on_postgres.sql(f"SELECT count(*) FROM {schema}.jobs") == [(3,)]


def stored(world):
    table = "esker.jobs" if world.is_postgres else "esker_jobs"
    return {id: json.loads(payload) for id, payload in world.sql(f"SELECT id, payload FROM {table}")}


async def commit_one_of_two(task, connection):
    with pytest.raises(TypeError, match="asynchronous"):
        task.using(connection).enqueue()
    await task.using(connection).aenqueue(kept=False)
    await connection.rollback()
    await task.using(connection).aenqueue(kept=True)
    await connection.commit()


def test_work_24_aiosqlite_commits_jobs_and_gives_each_coroutine_its_own_id(on_sqlite):
    on_sqlite.app.migrate()
    task = on_sqlite.app.queue("mail")

    async def enqueue():
        async with aiosqlite.connect(on_sqlite.url) as connection:
            await commit_one_of_two(task, connection)
        async with aiosqlite.connect(on_sqlite.url, isolation_level=None) as connection:
            return await asyncio.gather(*(task.using(connection).aenqueue(n=n) for n in range(5)))

    jobs = asyncio.run(enqueue())
    payloads = stored(on_sqlite)
    assert [payloads.pop(job.id) for job in jobs] == [{"n": n} for n in range(5)]
    assert list(payloads.values()) == [{"kept": True}]


def test_work_24_scoped_sessions_commit_jobs(world):
    world.app.migrate()
    task = world.app.queue("mail")
    url = "postgresql+psycopg://" + world.url.partition("://")[2] if world.is_postgres else f"sqlite:///{world.url}"

    async def enqueue():
        engine = create_async_engine(url.replace("sqlite:", "sqlite+aiosqlite:"))
        await commit_one_of_two(task, async_scoped_session(async_sessionmaker(engine), asyncio.current_task))
        await engine.dispose()

    asyncio.run(enqueue())
    engine = create_engine(url)
    session = scoped_session(sessionmaker(engine))
    for kept, end in [(False, session.rollback), (True, session.commit)]:
        task.using(session).enqueue(kept=kept)
        end()
    engine.dispose()
    assert list(stored(world).values()) == [{"kept": True}] * 2
