"""Each sample app, on the oldest and the newest runtime. README.md says what an app must provide."""

from contextlib import ExitStack, closing

import psycopg
import pytest
from environments import SAMPLES, VERSIONS, install
from returns import Returns
from services import Load, Release, query

TASKS = 20
MAX_BACKLOG = 8 * TASKS
ORDER_EFFECTS = "(SELECT * FROM effects WHERE task NOT LIKE 'return.%') effects"
APPS = [(file.parent, age) for file in sorted(SAMPLES.glob("*/*/sample.json")) for age in VERSIONS[file.parts[-3]]]


@pytest.fixture(scope="module", params=APPS, ids=lambda app: f"{app[0].name}-{app[1]}")
def sample(request, tmp_path_factory):
    return install(*request.param, tmp_path_factory.mktemp("sample"))


@pytest.fixture
def url(sample, postgres):
    url = postgres.create_database()
    sample.run("migrate", url)
    return url


def missing_effects(url):
    done = f"SELECT count(DISTINCT (order_id, task)) FROM {ORDER_EFFECTS}"
    return query(url, f"SELECT {TASKS} * count(*) - ({done}) FROM orders")[0][0]


def is_saturated(url):
    try:
        return missing_effects(url) > MAX_BACKLOG
    except psycopg.OperationalError:
        return False


def test_work_24_the_tests_of_the_app_pass(sample, url):
    assert sample.manifest["test"]
    sample.run("test", url)


def test_work_07_effects_happen_once_through_a_deploy_and_a_database_restart(sample, postgres, url):
    with ExitStack() as stack:

        def start(name):
            release = stack.enter_context(closing(Release(sample, url, name)))
            release.run_until(lambda: release.request("GET", "/health") == 200)
            return release

        old = start("1")
        load = stack.enter_context(closing(Load(old, lambda: is_saturated(url))))
        old.run_until(lambda: query(url, "SELECT FROM effects LIMIT 1"))
        returns = Returns(url)
        returns.begin_before_deploy(old)

        sample.run("migrate", url)
        new = load.release = start("2")
        load.wait_for_orders(2)
        returns.run_side_by_side(new)
        old.stop()
        returns.finish_after_deploy(new)
        new.run_until(lambda: query(url, f"SELECT FROM {ORDER_EFFECTS} WHERE release = '2' LIMIT 1"))
        load.wait_for_orders(3)
        assert load.failed == []

        postgres.crash()
        try:
            new.run_until(lambda: load.failed)
        finally:
            postgres.start()
        load.wait_for_orders(3)
        load.close()

        dead = "SELECT queue, last_error FROM esker.dead_jobs"
        # A job that is still live could repeat its effect. Schedules go on forever.
        live = "SELECT FROM esker.jobs WHERE boundary IS NULL LIMIT 1"
        new.run_until(lambda: query(url, dead) or not query(url, live))
        new.stop()

    assert query(url, dead) == []
    orders = {order for (order,) in query(url, "SELECT id FROM orders")}
    assert load.rolled_back
    assert orders - set(load.failed) == set(load.accepted)
    effects = query(url, f"SELECT order_id, count(*), count(DISTINCT task) FROM {ORDER_EFFECTS} GROUP BY 1 ORDER BY 1")
    assert effects == [(order, TASKS, TASKS) for order in sorted(orders)]
    print(f"{len(orders) * TASKS} effects happened once")
