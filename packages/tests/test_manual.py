"""The code of the manual and of the examples."""

import re
import shutil
import subprocess
import sys

import pytest
from conftest import ROOT


def install(world):
    (world.folder / "node_modules").mkdir()
    (world.folder / "node_modules/esker").symlink_to(ROOT / "packages/node")
    (world.folder / "node_modules/better-sqlite3").symlink_to(ROOT / "packages/node/node_modules/better-sqlite3")


def start(world, *command):
    return subprocess.Popen(command, cwd=world.folder, env=world.environment, stdout=subprocess.PIPE, text=True)


def stop(worker):
    worker.terminate()
    assert (worker.stdout.read(), worker.wait()) == ("", 0)


@pytest.mark.parametrize("page", ["docs/jobs/python.md", "docs/jobs/node.md"])
def test_work_08_the_first_job_of_a_page_runs_in_seven_lines(world, page):
    kind, code = re.search(r"```(python|js)\n(.*?)```", (ROOT / page).read_text(), re.DOTALL).groups()
    assert len([line for line in code.splitlines() if line]) <= 7
    install(world)
    command = [sys.executable, "jobs.py"] if kind == "python" else ["node", "jobs.mjs"]
    (world.folder / command[1]).write_text(code.replace("app.db", world.url))
    worker = start(world, *command)
    assert worker.stdout.readline() == "Hello, Ada\n"
    stop(worker)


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
