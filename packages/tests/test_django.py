"""The backend for Django's tasks, through `manage.py`."""

import json
import sys
from pathlib import Path

from conftest import until

MANAGE = [sys.executable, Path(__file__).parent / "site/manage.py"]


def shell(world, code):
    done = world.run(
        *MANAGE,
        "shell",
        "--verbosity=0",
        "--command",
        f"from shop.tasks import *; import json; print(json.dumps({code}))",
    )
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_work_09_migrate_and_a_worker_are_all_that_a_task_needs(world):
    assert (
        "manage.py migrate"
        in world.run(*MANAGE, "shell", "--command", "from shop.tasks import *; count.enqueue()").stderr
    )
    world.run(*MANAGE, "migrate", check=True)
    ids = shell(world, "[found.using(priority=1).enqueue('a').id, count.enqueue().id, divide.enqueue().id]")
    no_task = world.enqueue("default", task="os.getcwd", args=[], kwargs={})
    worker = world.start(*MANAGE, "esker_worker", "--processes=1")
    until(lambda: json.loads(world.esker("queue", "jobs", "default", "--json")) == [])
    results = f"[found.get_result('{ids[0]}').return_value, count.get_result('{ids[1]}').return_value"
    assert shell(world, f"{results}, divide.get_result('{ids[2]}').errors[0].exception_class.__name__]") == [
        [1, 1],
        1,
        "ZeroDivisionError",
    ]
    assert no_task.status().last_error == "os.getcwd is not a task"
    worker.terminate()
    assert worker.wait() == 0


def test_work_09_the_tests_of_a_site_pass(world):
    done = world.run(*MANAGE, "test", "shop")
    assert (done.returncode, "Ran 4 tests" in done.stderr) == (0, True), done.stderr


def test_work_26_a_task_derives_its_idempotency_key_from_its_arguments(on_sqlite):
    on_sqlite.app.migrate()
    ids = shell(on_sqlite, "[int(receipt.enqueue(order).id) for order in (7, 8, 7, None, None)]")
    assert ids == [1, 2, 1, 3, 4]


def test_work_26_the_key_function_gets_default_arguments(on_sqlite):
    on_sqlite.app.migrate()
    calls = [([], {}), ([7, "en"], {}), ([7], {"language": "de"}), ([7, "de"], {}), ([], {"copy": True})]
    ids = shell(on_sqlite, f"[int(invoice.enqueue(*args, **kwargs).id) for args, kwargs in {calls}]")
    assert ids == [1, 1, 2, 2, 3]

    # This task has no context, and takes any number of arguments.
    ids = shell(on_sqlite, "[int(label.enqueue(*args).id) for args in ([], [7], [7, 'a', 'b', 'c'], [8])]")
    assert ids == [4, 4, 4, 5]


def test_work_26_django_refuses_a_constant_key(on_sqlite):
    for code in (
        "from esker.django import options; options(idempotency_key='a')",
        "from esker.django.backend import Backend; Backend('b', {'OPTIONS': {'idempotency_key': 'a'}})",
    ):
        assert "first job would run; use `@options" in on_sqlite.run(*MANAGE, "shell", "--command", code).stderr


def test_work_09_a_check_asks_for_immediate_transactions(on_sqlite):
    assert "esker.W001" not in on_sqlite.run(*MANAGE, "check", check=True).stderr
    on_sqlite.environment["DEFERRED"] = "1"
    assert "esker.W001" in on_sqlite.run(*MANAGE, "check", check=True).stderr


def test_cd_06_django_removes_a_limit_that_its_settings_no_longer_have(on_sqlite):
    assert "app_name" in on_sqlite.run(*MANAGE, "esker_remove_undeclared").stderr
    flags = ["--processes=1", "--exclude-queue=default", "--run-schedules"]
    on_sqlite.start(*MANAGE, "esker_worker", *flags, CONCURRENCY="2")
    until(lambda: "working on `mails`" in on_sqlite.read("stderr"))
    on_sqlite.environment["CONCURRENCY"] = "0"
    removed = on_sqlite.run(*MANAGE, "esker_remove_undeclared", check=True).stdout.splitlines()
    assert removed == [f"removed the concurrency setting of `{queue}`" for queue in ("default", "mails")]
