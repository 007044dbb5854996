"""A test's own store on PostgreSQL."""

import sys

import esker
import psycopg
import pytest
from conftest import APPS, PROGRAM, until
from esker.testing import Jobs

PACKAGE = APPS.parents[1] / "node" / "dist" / "index.js"


def schemas(world):
    return world.sql("SELECT nspname FROM pg_namespace WHERE starts_with(nspname, 'esker_test_')")


def test_work_06_each_test_gets_a_clean_schema_that_takes_the_apps_transactions(on_postgres):
    app, greeted = on_postgres.app, []
    greet = app.task(name="greet")(lambda name: greeted.append(name))
    real = greet.enqueue("a real user")

    for name in ["ada", "bob"]:
        with Jobs(app, postgres=on_postgres.url) as jobs:
            with psycopg.connect(on_postgres.url) as db:
                greet.using(db).enqueue(name)
            app.close()
            assert jobs.run_ready() == 1
            greet.enqueue("left over")
            assert len(schemas(on_postgres)) == 1
        assert schemas(on_postgres) == []
    assert (greeted, real.status().state) == (["ada", "bob"], "pending")


def test_work_06_the_fixture_takes_a_database_and_nothing_else(postgres_url, esker_jobs):
    app = esker.App("untouched.db")
    with pytest.raises(esker.Error, match="needs a URL like"):
        esker_jobs(app, postgres="app.db")
    jobs = esker_jobs(app, postgres=f"{postgres_url}?schema=public")
    app.task(name="greet")(lambda: None).enqueue()
    assert jobs.run_ready() == 1


def test_work_06_a_killed_test_leaves_no_schema(on_postgres):
    code = """
import esker, esker.testing, os
esker.testing.Jobs(esker.App("untouched.db"), postgres=os.environ["DATABASE_URL"]).__enter__()
print("open", flush=True)
os.kill(os.getpid(), 9)
"""
    assert on_postgres.run(sys.executable, "-c", code).stdout == "open\n"
    until(lambda: schemas(on_postgres) == [])


@pytest.mark.parametrize(("schema", "exists"), [("esker_test_1", True), ("other", False)])
def test_work_06_only_a_new_schema_for_tests_is_temporary(on_postgres, schema, exists):
    url = f"{on_postgres.url}?schema={schema}"
    if exists:
        on_postgres.run(PROGRAM, "migrate", "--store", url, check=True)
    done = on_postgres.run(PROGRAM, "connect", "--temporary", "--store", url, input="")
    assert (done.returncode, "needs a new schema" in done.stderr) == (1, True), done.stderr
    assert len(schemas(on_postgres)) == exists


def test_work_06_node_gets_a_clean_schema_too(on_postgres):
    on_postgres.app.publish("events", "real")
    code = """
const { App } = await import(process.argv[1]);
const app = new App(process.env.DATABASE_URL);
const seen = [];
app.consumer('events', 'mails', (batch) => (seen.push(batch.events[0].payload), batch.save()), { start: 'newest' });
for (const name of ['ada', 'bob']) {
  const jobs = await app.test({ postgres: process.env.DATABASE_URL });
  await app.publish('events', 'old');
  await jobs.runReady();
  await app.pauseConsumer('events', 'mails');
  seen.push(await app.publish('events', name), await jobs.runReady());
  await app.resumeConsumer('events', 'mails');
  await jobs.runReady();
  await jobs.close();
}
console.log(seen.join());
"""
    done = on_postgres.run("node", "--input-type=module", "-e", code, PACKAGE)
    assert (done.stdout, schemas(on_postgres)) == ("2,0,ada,2,0,bob\n", []), done.stderr
