"""The code of the manual and of the examples. A page of the latest release runs too, if it differs (REL-06)."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from conftest import ROOT

GUIDES = ROOT / "docs/jobs"
RELEASED = ROOT / "crates/compatibility/examples"
# The app that a guide's examples share, what runs their jobs after each example, and the end of the script.
SCAFFOLDS = {
    "python": (
        "import esker.testing\napp = esker.App('app.db')\njobs = esker.testing.Jobs(app, 'app.db').__enter__()\n",
        "jobs.run_ready()\njobs.advance(2 * 86_400)\njobs.run_ready()\n",
        "jobs.__exit__()\n",
    ),
    "js": (
        "import { App } from 'esker';\nconst app = new App('app.db');\nconst jobs = await app.test('app.db');\n",
        "await jobs.runReady();\nawait jobs.advance(2 * 86_400);\nawait jobs.runReady();\n",
        "await jobs.close();\n",
    ),
}


def blocks(page, kind):
    return re.findall(rf"```{kind}\n(.*?)```", page.read_text(), re.DOTALL) if page.exists() else []


def versions(name, *kinds):
    """Today's guide, and the release's if it has other examples of these kinds."""
    today, released = GUIDES / f"{name}.md", RELEASED / f"docs/jobs/{name}.md"
    is_same = all(blocks(today, kind) == blocks(released, kind) for kind in [*kinds, "output"])
    return [today] if is_same or not released.exists() else [today, released]


def page_id(value):
    if isinstance(value, Path):
        return f"released-{value.stem}" if value.is_relative_to(RELEASED) else value.stem
    return None


def fragments(page, kind):
    """The examples that need an app. Whole programs and Django's files have tests of their own."""
    return [code for code in blocks(page, kind) if "App(" not in code and page.stem != "django"]


def install(world):
    (world.folder / "node_modules").mkdir()
    (world.folder / "node_modules/esker").symlink_to(ROOT / "packages/node")
    (world.folder / "node_modules/better-sqlite3").symlink_to(ROOT / "packages/node/node_modules/better-sqlite3")


def start(world, *command):
    return subprocess.Popen(command, cwd=world.folder, env=world.environment, stdout=subprocess.PIPE, text=True)


def stop(worker):
    worker.terminate()
    assert (worker.stdout.read(), worker.wait()) == ("", 0)


@pytest.mark.parametrize("page", versions("python", "python") + versions("node", "js"), ids=page_id)
def test_work_08_the_first_job_of_a_page_runs_in_seven_lines(world, page):
    kind, code = re.search(r"```(python|js)\n(.*?)```", page.read_text(), re.DOTALL).groups()
    assert len([line for line in code.splitlines() if line]) <= 7
    install(world)
    command = [sys.executable, "jobs.py"] if kind == "python" else ["node", "jobs.mjs"]
    (world.folder / command[1]).write_text(code.replace("app.db", world.url))
    worker = start(world, *command)
    assert worker.stdout.readline() == "Hello, Ada\n"
    stop(worker)


@pytest.mark.parametrize(
    ("page", "kind"),
    [
        (page, kind)
        for name in sorted({file.stem for file in [*GUIDES.glob("*.md"), *RELEASED.glob("docs/jobs/*.md")]})
        for kind in SCAFFOLDS
        for page in versions(name, kind)
        if fragments(page, kind)
    ],
    ids=page_id,
)
def test_work_08_the_examples_of_a_guide_print_its_output(on_sqlite, page, kind):
    install(on_sqlite)
    opening, run_jobs, closing = SCAFFOLDS[kind]
    command = [sys.executable, "guide.py"] if kind == "python" else ["node", "guide.mjs"]
    script = opening + "".join(code + run_jobs for code in fragments(page, kind)) + closing
    (on_sqlite.folder / command[1]).write_text(script)
    done = on_sqlite.run(*command)
    assert (done.returncode, done.stdout) == (0, "".join(blocks(page, "output"))), done.stderr
    assert on_sqlite.sql("SELECT count(*) FROM esker_jobs") == [(0,)], done.stderr
    assert on_sqlite.sql("SELECT count(*) FROM esker_dead_jobs") == [(done.stdout.count("is dead"),)], done.stderr


@pytest.mark.parametrize("page", versions("testing", "python", "js"), ids=page_id)
def test_work_08_the_tests_of_the_guide_pass(on_sqlite, language, page):
    install(on_sqlite)
    if language == "python":
        [code] = blocks(page, "python")
        command = [sys.executable, "-m", "pytest", "-p", "esker.testing", "test_reminder.py"]
        on_sqlite.environment["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    else:
        [code] = blocks(page, "js")
        command = ["node", "--test", "reminder.test.mjs"]
    (on_sqlite.folder / command[-1]).write_text(code)
    done = on_sqlite.run(*command)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("page", versions("node", "js"), ids=page_id)
def test_work_08_the_node_server_of_the_guide_runs_a_job_and_stops(on_sqlite, page):
    install(on_sqlite)
    [_, code] = blocks(page, "js")
    (on_sqlite.folder / "server.mjs").write_text(code.replace("3000", "0"))
    server = start(on_sqlite, "node", "server.mjs")
    assert server.stdout.readline() == "Hello, Ada\n"
    stop(server)


def test_rel_06_the_shop_of_the_release_s_readme_runs(on_sqlite):
    [code] = blocks(RELEASED / "README.md", "python")
    (on_sqlite.folder / "shop.py").write_text(code)
    shop = start(on_sqlite, sys.executable, "shop.py")
    assert shop.stdout.readline() == "Receipt for tea\n"
    stop(shop)


def write_django_guide(world, page=GUIDES / "django.md"):
    settings, tasks, workflow, backend = blocks(page, "python")
    settings = settings.replace("esker.django.backend.Backend", "shop.backend.ShopBackend")
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": world.url}
    base = f"SECRET_KEY = 'for tests'\nINSTALLED_APPS = ['django_tasks']\nDATABASES = {{'default': {database}}}\n"
    (world.folder / "settings.py").write_text(base + settings)
    (world.folder / "shop").mkdir()
    (world.folder / "shop/tasks.py").write_text(tasks.replace("django.tasks", "django_tasks") + workflow)
    (world.folder / "shop/backend.py").write_text(backend)


@pytest.mark.parametrize("page", versions("django", "python"), ids=page_id)
def test_work_08_the_django_guide_runs_its_schedule_and_its_workflow(on_sqlite, page):
    write_django_guide(on_sqlite, page)
    script = """
from django_tasks import default_task_backend
from esker.testing import Jobs
from shop.tasks import approve, checkout

with Jobs(default_task_backend.app(), default_task_backend.url()) as jobs:
    jobs.run_ready()
    jobs.advance(86_400)
    jobs.run_ready()
    result = checkout.enqueue()
    jobs.run_ready()
    approve(result.id)
    jobs.run_ready()
"""
    done = on_sqlite.run(sys.executable, "-m", "django", "shell", "--settings=settings", "-v0", "-c", script)
    assert (done.returncode, done.stdout) == (0, "report for sales\ncharging\nshipping\n"), done.stderr


@pytest.mark.parametrize("page", versions("django", "python"), ids=page_id)
def test_work_64_the_django_guide_runs_its_consumer(on_sqlite, page):
    write_django_guide(on_sqlite, page)
    script = """
from django.db import connection
from django_tasks import default_task_backend
from esker.testing import Jobs

app = default_task_backend.app()
with Jobs(app, default_task_backend.url()) as jobs:
    app.publish("orders", "tea", connection=connection)
    app.publish("orders", "cake", connection=connection)
    jobs.run_ready()
    print(app.saved_offset("orders", "sales"))
"""
    done = on_sqlite.run(sys.executable, "-m", "django", "shell", "--settings=settings", "-v0", "-c", script)
    assert (done.returncode, done.stdout) == (0, "recording 2 sales\n2\n"), done.stderr


def test_work_64_the_apps_of_a_django_backend_share_one_process(on_sqlite):
    write_django_guide(on_sqlite)
    script = """
import sys
from django_tasks import default_task_backend

started = []
sys.addaudithook(lambda event, arguments, started=started: event == "subprocess.Popen" and started.append(arguments))
first, second = default_task_backend.app(), default_task_backend.app()
with first.lock("a"), second.lock("b"):
    pass
first.close()
with second.lock("a"), default_task_backend.app().lock("b"):
    print(len(started))
"""
    done = on_sqlite.run(sys.executable, "-m", "django", "shell", "--settings=settings", "-v0", "-c", script)
    assert (done.returncode, done.stdout) == (0, "1\n"), done.stderr


def test_work_64_the_process_of_a_store_serves_all_its_backends_and_ends_with_its_last_app(on_sqlite):
    write_django_guide(on_sqlite)
    with (on_sqlite.folder / "settings.py").open("a") as settings:
        settings.write("\nDATABASES['other'] = DATABASES['default'] | {'NAME': 'other.db'}\n")
    script = """
from esker.django.backend import Backend

first = Backend("first", {}).app()
second = Backend("second", {}).app()
other = Backend("other", {"OPTIONS": {"database": "other"}}).app()
channel = first._channel()
print(second._channel() is channel, other._channel() is channel)
for app in (first, second):
    app.close()
    print(channel.is_open())
"""
    done = on_sqlite.run(sys.executable, "-m", "django", "shell", "--settings=settings", "-v0", "-c", script)
    assert (done.returncode, done.stdout) == (0, "True False\nTrue\nFalse\n"), done.stderr


def test_work_08_the_example_fulfils_an_order(on_sqlite, language):
    install(on_sqlite)
    example = ROOT / "examples" / language / ("orders.py" if language == "python" else "orders.mjs")
    shop = [sys.executable if language == "python" else "node", shutil.copy(example, on_sqlite.folder)]
    job = on_sqlite.run(*shop, "order", "tea", check=True).stdout.strip()
    worker = start(on_sqlite, *shop, "work")
    assert worker.stdout.readline() == "mail: order 1 is paid\n"
    on_sqlite.run(*shop, "deliver", job, check=True)
    assert worker.stdout.readline() == "mail: order 1 has arrived\n"
    stop(worker)


def test_work_08_a_worker_s_processes_have_the_arguments_of_its_script(on_sqlite):
    code = re.search(r"```python\n(.*?)```", (ROOT / "docs/jobs/python.md").read_text(), re.DOTALL)[1]
    (on_sqlite.folder / "jobs.py").write_text("import sys\n" + code.replace("Hello", "{sys.argv}"))
    worker = start(on_sqlite, sys.executable, "jobs.py", "--help", "a b")
    assert worker.stdout.readline() == "['jobs.py', '--help', 'a b'], Ada\n"
    stop(worker)


@pytest.mark.parametrize("arguments", [["jobs.py"], ["-m", "jobs"], ["-m", "esker", "worker", "jobs"]])
def test_work_08_a_script_without_a_main_guard_is_told_to_add_one(on_sqlite, arguments):
    script = "import esker\napp = esker.App('app.db')\napp.task(name='greet')(lambda: None)\napp.work()\n"
    (on_sqlite.folder / "jobs.py").write_text(script)
    done = on_sqlite.run(sys.executable, *arguments)
    assert done.returncode == 1
    assert "belongs under `if __name__ == '__main__':`" in done.stderr
    assert "must be a global" not in done.stderr


def test_work_08_an_app_that_is_not_a_global_is_told_so(on_sqlite):
    (on_sqlite.folder / "jobs.py").write_text("import esker\nesker.App('app.db').work()\n")
    assert "must be a global" in on_sqlite.run(sys.executable, "jobs.py").stderr
