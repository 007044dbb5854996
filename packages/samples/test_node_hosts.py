"""The sample for Next.js in its three modes, and a worker in pm2's cluster mode. Nothing sets ESKER_PROGRAM."""

import json
import shutil
import subprocess
import tarfile
import tempfile
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest
from environments import SAMPLES, install
from services import TIMEOUT, Release, query, wait_until

PM2_WORKER = """
import { once } from 'node:events';
import { App } from 'esker';

const app = new App(process.env.DATABASE_URL);
await app.listen('prices', (error) => { if (error) throw error; });
const hold = app.task('hold', async (_, job) => {
  console.log('holding', process.argv[2]);
  await once(job.stopping, 'abort');
});
if (!app.isWorker) await hold.enqueue();
await app.work({ capacity: 1 });
"""


@pytest.fixture
def sample(tmp_path):
    return install(SAMPLES / "node/next", "newest", tmp_path / "project", builds=False)


def run(sample, *command, **variables):
    environment = sample.environment | {"DATABASE_URL": "postgresql:///unused"} | variables
    pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    done = subprocess.run(command, cwd=sample.folder, env=environment, text=True, check=False, **pipes)
    assert done.returncode == 0, done.stdout
    return done.stdout


@contextmanager
def serving(sample, url, *command):
    with closing(Release(replace(sample, manifest={"web": command}), url, "1")) as server:
        server.run_until(lambda: server.request("GET", "/health"))
        yield server


def enqueue_twice(server):
    assert (server.request("POST", "/subscribe"), server.request("GET", "/welcome")) == (201, 200)


def programs_of(url):
    """The ids of Esker's processes for a database."""
    found = set()
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            is_esker = (process / "comm").read_text().startswith("esker")
            if is_esker and url.encode() in (process / "environ").read_bytes():
                found.add(process.name)
    return found


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def keep_app_in_global(sample):
    edit(sample.folder / "lib/database.js", "new App(", "globalThis.shop ??= new App(")


def reinstall_with_pnpm(sample):
    package = sample.folder.parent / "node_modules/esker"
    with tarfile.open(sample.folder / "esker.tgz", "w:gz", compresslevel=0) as tarball:
        tarball.add(package, "package")
    shutil.rmtree(package)
    # Without its install script, pnpm is a shell script that names no interpreter.
    run(sample, "sh", "-c", "pnpm add --offline --config.update-notifier=false ./esker.tgz")
    assert (sample.folder / "node_modules/esker").is_symlink()


@pytest.mark.parametrize(
    ("installer", "bundler", "is_external"),
    [("npm", "turbopack", False), ("pnpm", "turbopack", False), ("npm", "turbopack", True), ("npm", "webpack", True)],
)
def test_work_33_next_enqueues_in_production_and_from_moved_standalone_output(
    sample, postgres, tmp_path, installer, bundler, is_external
):
    url = postgres.create_database()
    keep_app_in_global(sample)
    if installer == "pnpm":
        reinstall_with_pnpm(sample)
    if is_external:
        edit(sample.folder / "next.config.js", "output:", "serverExternalPackages: ['esker'], output:")

    log = run(sample, "next", "build", f"--{bundler}", NEXT_OUTPUT="standalone")
    assert "esker/dist" not in log, "the build warns about Esker"
    with serving(sample, url, *sample.manifest["web"]) as server:
        enqueue_twice(server)

    moved = (sample.folder / ".next/standalone").rename(tmp_path / "moved") / "next"
    sample.folder.parent.rename(tmp_path / "gone")
    assert not (moved / "shop.test.js").exists(), "the output has the whole project"
    with serving(replace(sample, folder=moved), url, "env", "HOSTNAME=127.0.0.1", "node", "server.js") as server:
        enqueue_twice(server)
    assert query(url, "SELECT count(*) FROM esker.jobs") == [(4,)]


def test_work_34_next_dev_keeps_one_process_through_edits(sample, postgres):
    url = postgres.create_database()

    def publish(edition):
        def is_served():
            enqueue_twice(server)
            newest = query(url, "SELECT payload FROM esker.jobs ORDER BY id DESC LIMIT 2")
            return all(f"edition {edition}" in str(payload) for payload in newest)

        edit(sample.folder / "lib/newsletter.js", f"edition {edition - 1}", f"edition {edition}")
        server.run_until(is_served)

    with serving(sample, url, "next", "dev", "--hostname=127.0.0.1") as server:
        enqueue_twice(server)
        [program] = programs_of(url)
        publish(1)
        edit(sample.folder / "lib/database.js", "'shop'", "'store'")
        publish(2)
        keep_app_in_global(sample)
        publish(3)
        publish(4)
        assert programs_of(url) == {program}
    wait_until(lambda: not programs_of(url))


def test_work_35_a_worker_runs_and_stops_in_a_cluster_of_pm2(sample, postgres):
    url = postgres.create_database()
    log = sample.folder / "jobs.log"
    log.touch()
    (sample.folder / "jobs.js").write_text(PM2_WORKER)
    worker = {"script": "jobs.js", "args": ["on"], "exec_mode": "cluster", "instances": 2}
    settings = {"out_file": str(log), "merge_logs": True, "kill_timeout": TIMEOUT * 1000}
    (sample.folder / "pm2.json").write_text(json.dumps({"apps": [worker | settings]}))

    # The paths of pm2's sockets must be short.
    with tempfile.TemporaryDirectory() as home:
        try:
            run(sample, "pm2", "start", "pm2.json", PM2_HOME=home, DATABASE_URL=url)
            wait_until(lambda: log.read_text() == "holding on\n" * 2)
        finally:
            run(sample, "pm2", "kill", PM2_HOME=home)
        events = (Path(home) / "pm2.log").read_text()

    assert events.count("exited with code [0]") == 2 and "SIGKILL" not in events, events
    assert query(url, "SELECT id FROM esker.jobs UNION SELECT id FROM esker.dead_jobs") == []
    wait_until(lambda: not programs_of(url))
