"""The guide's Compose file, with a PID namespace in place of a container."""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from conftest import MAX_WAIT, until
from test_manual import GUIDES, blocks, install

NAMESPACE = ["unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child"]

# The seconds after the grace period for a task's cleanup, the last reports and the exit handlers.
CLEANUP = 15

PYTHON_APP = """
import os, time, esker
app = esker.App(os.environ["DATABASE_URL"])

@app.task
def slow(command):
    os.system(command)
    time.sleep(3600)

@app.task
async def of_another_kind(): pass
"""
NODE_APP = """
import { execSync } from 'node:child_process';
import { once } from 'node:events';
import { App } from 'esker';
const app = new App(process.env.DATABASE_URL);
app.task('slow', async ({ command }, job) => {
  execSync(command);
  await once(job.signal, 'abort');
});
await app.work({ grace: 1 });
"""


def setting(name):
    return re.search(rf"\b{name}: (.*)", "".join(blocks(GUIDES / "deploying.md", "yaml")))[1]


def python_command(world, code=PYTHON_APP):
    (world.folder / "myapp").mkdir()
    (world.folder / "myapp/jobs.py").write_text(code)
    program, *arguments = json.loads(setting("command"))
    assert program == "python"
    return [sys.executable, *arguments, "--processes=1"]


def start_container(world, command):
    """Returns the container, and the outer id of its first process."""
    if not shutil.which("unshare") or world.run(*NAMESPACE, "true").returncode:
        pytest.skip("needs user namespaces")
    container = world.start(*NAMESPACE, *command)

    def first_process():
        for status in Path("/proc").glob("[0-9]*/status"):
            with suppress(OSError):
                if f"PPid:\t{container.pid}\n".encode() in status.read_bytes():
                    return int(status.parent.name)

    return container, until(first_process)


def test_cj_36_a_worker_logs_its_grace_period_once_and_the_guide_allows_for_it(on_sqlite):
    worker = on_sqlite.start(*python_command(on_sqlite))
    until(lambda: "working on" in "".join(on_sqlite.read("stderr")))
    worker.send_signal(signal.Signals[setting("stop_signal")])
    assert worker.wait() == 0

    [(line, grace)] = re.findall(r"(stopping; .* grace=(\d+)s)", "\n".join(on_sqlite.read("stderr")))
    assert f"INFO {line}\n" in blocks(GUIDES / "deploying.md", "text")
    for name in ("stop_grace_period", "terminationGracePeriodSeconds"):
        assert int(setting(name).removesuffix("s")) >= int(grace) + CLEANUP


def test_work_29_the_first_process_reaps_orphans_and_releases_its_job(on_sqlite, language):
    if language == "python":
        command = [*python_command(on_sqlite), "--grace=1"]
    else:
        install(on_sqlite)
        (on_sqlite.folder / "jobs.mjs").write_text(NODE_APP)
        command = ["node", "jobs.mjs"]

    # A zombie still accepts signals, so each loop ends only when its orphan is reaped.
    script = "id=$(sleep 0.1 & echo $!); while kill -0 $id; do sleep 0.1; done; " * 2 + "echo reaped >log"
    job = on_sqlite.enqueue("slow", command=script)
    container, first = start_container(on_sqlite, command)
    until(on_sqlite.read)

    os.kill(first, signal.Signals[setting("stop_signal")])
    assert container.wait(MAX_WAIT) == 0
    assert (job.status().state, job.status().attempts) == ("pending", 0)


@pytest.mark.full_matrix
def test_work_29_the_compose_file_lets_a_long_job_return_to_its_queue(on_sqlite):
    job = on_sqlite.enqueue("slow", command="echo started >log")
    container, first = start_container(on_sqlite, python_command(on_sqlite))
    until(on_sqlite.read)

    os.kill(first, signal.Signals[setting("stop_signal")])
    with suppress(subprocess.TimeoutExpired):
        container.wait(int(setting("stop_grace_period").removesuffix("s")))
    container.kill()
    assert (job.status().state, job.status().attempts) == ("pending", 0)


def test_work_29_the_first_process_stops_while_it_imports_the_app(on_sqlite):
    code = "import os, time\nos.system('echo importing >log')\nwhile True: time.sleep(0.1)"
    container, first = start_container(on_sqlite, python_command(on_sqlite, code))
    until(on_sqlite.read)
    os.kill(first, signal.SIGTERM)
    assert container.wait(MAX_WAIT) == 0
