"""A customer's jobs, cancellations and run-time schedules in Django."""

import json
import textwrap

from conftest import World
from test_django_tasks import manage

PRELUDE = """
import esker, pytest
from django.db import transaction
from django_tasks import default_task_backend as backend
from esker.testing import Jobs
from studio.customers import bill, export, runs, welcome

app = backend.app()
with Jobs(app, backend.url()) as jobs:
"""


def run(world: World, code: str) -> None:
    script = PRELUDE + textwrap.indent(textwrap.dedent(code), "    ")
    manage(world, "shell", "--verbosity=0", "--command", f"exec({script!r}, {{}})")


def test_work_76_a_task_derives_its_tenant_and_keys_and_is_listed_by_its_path(world: World) -> None:
    run(
        world,
        """
        welcome.enqueue("ada"), welcome.enqueue("ada"), export.enqueue("ada"), export.enqueue()
        assert [job.task for job in app.jobs(key="user ada").jobs] == [export.module_path, welcome.module_path]
        assert [job.payload["args"] for job in app.jobs(tenant="ada").jobs] == [["ada"]]
        assert app.jobs(task="mails").counts.ready == 1
        for task in (export, export.module_path):
            with pytest.raises(TypeError, match="share their queues"):
                app.jobs(task=task)

        # The queue `default` runs first, but its job for ada waits for the earlier one in `mails`.
        jobs.run_ready()
        assert runs == [(None, "user None", 2), ("welcome", f"{welcome.module_path} ada", 0), ("ada", "user ada", 2)]
        """,
    )


def test_work_76_a_rollback_undoes_a_cancellation_and_a_schedule(world: World) -> None:
    run(
        world,
        """
        result = export.enqueue("ada")
        backend.schedule(export, "old", "@daily")
        for rolls_back, expected in [(True, [1, "old"]), (False, [0, "new"])]:
            with transaction.atomic():
                assert [backend.cancel(result.id), backend.cancel(result.id)] == [True, False]
                assert [backend.unschedule("old"), backend.unschedule("old")] == [True, False]
                backend.schedule(export, "new", "@daily", ["ada"])
                transaction.set_rollback(rolls_back)
            assert [app.jobs().counts.ready, *(schedule.name for schedule in app.schedules())] == expected

        schedule = app.get_schedule("new")
        assert (schedule.task, schedule.payload["args"]) == (export.module_path, ["ada"])
        with pytest.raises(esker.Error, match="another task"):
            backend.schedule(bill, "new", "@daily")
        with pytest.raises(esker.Error, match="often"):
            backend.schedule(bill, "wrong", "often")
        with pytest.raises(TypeError, match="customer"):
            backend.schedule(welcome, "wrong", "@daily")
        """,
    )


def test_work_76_a_run_time_schedule_takes_the_present_options_of_its_task(world: World) -> None:
    run(
        world,
        """
        backend.schedule(export.using(priority=7, queue_name="mails"), "export", "@every 1h", ["ada"])
        backend.schedule(bill, "bill", "@every 1h")
        """,
    )
    world.environment |= {"ATTEMPTS": "9", "PRIORITY": "5"}
    run(
        world,
        """
        jobs.advance(7200)
        jobs.run_ready()
        assert sorted(runs) == [("ada", "user ada", 9)] * 2 + [("bill", None, 0)] * 2
        for job in app.jobs(tenant="ada").jobs:
            task = backend.get_result(backend.result_id(job.id)).task
            assert (task.priority, task.queue_name) == (7, "mails")
        bills = [backend.result_id(job.id) for job in app.jobs().jobs if job.task == bill.module_path]
        assert [backend.get_result(id).task.priority for id in bills] == [5, 5]
        """,
    )


def test_work_76_a_run_time_schedule_has_keywords_and_latest_only_and_overtakes_a_backlog(on_sqlite: World) -> None:
    run(
        on_sqlite,
        """
        from django.db import connection

        backend.schedule(export, "export", "@every 1h", kwargs={"customer": "ada"}, latest_only=True)
        app.queue("default").pause()
        jobs.advance(7200)
        jobs.run_ready()
        with connection.cursor() as cursor:
            cursor.execute("SELECT priority FROM esker_jobs")
            assert cursor.fetchall() == [(101,)]

        app.queue("default").resume()
        jobs.run_ready()
        assert runs == [("ada", "user ada", 2)]
        """,
    )


def test_work_76_a_run_time_schedule_cannot_take_the_name_of_a_declared_one(on_sqlite: World) -> None:
    nightly = {"task": "studio.customers.bill", "schedule": "@daily"}
    on_sqlite.environment["OPTIONS"] = json.dumps({"schedules": {"nightly": nightly}})
    run(
        on_sqlite,
        """
        with pytest.raises(ValueError, match="TASKS declares a schedule"):
            backend.schedule(bill, "nightly", "@hourly")
        """,
    )


def test_work_69_only_the_signed_id_of_a_job_of_the_backend_finds_or_cancels_it(on_sqlite: World) -> None:
    run(
        on_sqlite,
        """
        from django.core import signing
        from django.test import override_settings
        from django_tasks.exceptions import TaskResultDoesNotExist

        result = export.enqueue("ada")
        job_id = backend.job_id(result.id)
        with override_settings(SECRET_KEY="of another site"):
            of_another_site = backend.result_id(job_id)

        for guess in (job_id, str(job_id), signing.Signer().sign(str(job_id)), of_another_site):
            for call in (backend.get_result, backend.cancel):
                with pytest.raises(TaskResultDoesNotExist):
                    call(guess)
        assert backend.get_result(result.id).args == ["ada"]

        foreign = app.queue("foreign").enqueue(task=export.module_path, args=[], kwargs={})
        with pytest.raises(TaskResultDoesNotExist):
            backend.get_result(backend.result_id(foreign.id))
        """,
    )


def test_work_68_a_database_without_a_backend_keeps_its_transaction_mode(on_sqlite: World) -> None:
    run(
        on_sqlite,
        """
        from django.db import connections

        connections.settings["other"] = connections.settings["default"] | {"NAME": "other.db"}
        for alias, mode in [("default", "IMMEDIATE"), ("other", None)]:
            connections[alias].ensure_connection()
            assert connections[alias].transaction_mode == mode
        """,
    )


def test_work_64_a_consumer_in_django_has_a_version_and_a_start(on_sqlite: World) -> None:
    run(
        on_sqlite,
        """
        def consume(name, **options):
            app._tasks.pop(f"{name}@orders", None)

            @app.consumer("orders", name, **options)
            def record(batch):
                runs.append((name, len(batch)))
                batch.save()

            jobs.run_ready()

        app.publish("orders", "tea")
        consume("sales")
        consume("alerts", start="newest")
        consume("sales", version=2)
        assert runs == [("sales", 1), ("sales", 1)]
        """,
    )
