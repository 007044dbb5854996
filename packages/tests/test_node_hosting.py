"""The package for Node inside bundles, servers and process managers. packages/samples tests the real tools."""

import json
import os
import shutil
import signal

import esker
import pytest
from conftest import APPS, MAX_WAIT, PROGRAM, ROOT, until

WORKER = APPS / "node-runs/hosted.mjs"
PNPM_FOLDER = "node_modules/.pnpm/esker@0/node_modules/esker"

# Like pm2's wrapper, this cannot run a second time, and logs only what passes through `write`.
PM2_WRAPPER = """
process.env.pm_exec_path = JSON.parse(process.env.pm2_env);
delete process.env.pm2_env;
process.stdout.write = (text) => require('node:fs').appendFileSync('output', text);
process.stderr.write = (text) => require('node:fs').appendFileSync('errors', text);
import(process.env.pm_exec_path);
"""

# The main script is far from the bundle, as the bootstrap of a serverless function is.
LAUNCHER = """
import { symlinkSync } from 'node:fs';
const { App } = await import('./app/server/chunks/index.js');
const enqueue = () => new App('app.db').queue('mail').enqueue();
await enqueue().catch((error) => console.log(error.message));
symlinkSync(process.argv[2], `${process.argv[3]}/esker-${process.platform}-${process.arch}`);
console.log((await enqueue()).id, new Error('stacks work').stack.split('\\n')[0]);
"""


def helpers(world):
    return [process for process, line in world.processes().items() if "connect" in line]


@pytest.mark.parametrize("place", ["server/chunks", "server/bin", "node_modules/esker/bin", f"{PNPM_FOLDER}/bin"])
def test_work_33_a_bundle_that_is_not_the_main_script_finds_the_program(on_sqlite, place):
    app = on_sqlite.folder / "app"
    shutil.copytree(ROOT / "packages/node/dist/module", app / "server/chunks")
    (app / "package.json").write_text('{"type": "module"}')
    (app / place).mkdir(parents=True, exist_ok=True)
    if PNPM_FOLDER in place:
        # Turbopack does this.
        module = app / "server/chunks/find-program.js"
        folder = f"/ROOT/{PNPM_FOLDER}/dist/module"
        module.write_text(f"const __dirname = '{folder}', __filename = '{folder}/x.js';{module.read_text()}")

    (on_sqlite.folder / "launcher.mjs").write_text(LAUNCHER)
    del on_sqlite.environment["ESKER_PROGRAM"]
    done = on_sqlite.run("node", "launcher.mjs", PROGRAM, app / place)
    assert done.stdout.endswith("or set ESKER_PROGRAM\n1 Error: stacks work\n"), done.stderr


@pytest.mark.parametrize(
    ("place", "has_real_filename"),
    [("app/server/chunks", True), ("app/node_modules/esker/bin", True), ("app/server/chunks", False), (".", False)],
)
def test_work_33_a_commonjs_bundle_finds_the_program(on_sqlite, place, has_real_filename):
    bundle = on_sqlite.folder / "app/server/chunks"
    shutil.copytree(ROOT / "packages/node/dist", bundle, ignore=shutil.ignore_patterns("module"))
    (on_sqlite.folder / place).mkdir(parents=True, exist_ok=True)
    if not has_real_filename:
        # webpack can do this. The program may then be beside the main script too.
        module = bundle / "find-program.js"
        module.write_text(f"__dirname = '/', __filename = '/gone.js';{module.read_text()}")

    (on_sqlite.folder / "launcher.mjs").write_text(LAUNCHER)
    del on_sqlite.environment["ESKER_PROGRAM"]
    done = on_sqlite.run("node", "launcher.mjs", PROGRAM, on_sqlite.folder / place)
    assert done.stdout.endswith("or set ESKER_PROGRAM\n1 Error: stacks work\n"), done.stderr


def test_work_34_modules_can_be_evaluated_again(on_sqlite):
    done = on_sqlite.run("node", APPS / "node-runs/reloading.test.mjs")
    assert done.returncode == 0, done.stdout + done.stderr


def test_work_35_a_worker_runs_the_apps_script_instead_of_pm2s_wrapper(on_sqlite):
    (on_sqlite.folder / "ProcessContainer.js").write_text(PM2_WRAPPER)
    on_sqlite.start("node", "--no-deprecation", "ProcessContainer.js", "{}", "last", pm2_env=json.dumps(str(WORKER)))
    command = on_sqlite.enqueue("prints").result(MAX_WAIT)
    assert command == ["--no-deprecation", str(WORKER), "{}", "last"]
    assert until(lambda: on_sqlite.read("output")) == ["printed"]
    until(lambda: "warned" in on_sqlite.read("errors"))


def test_work_36_listeners_and_locks_outlive_the_start_of_a_worker(on_sqlite):
    worker = on_sqlite.start("node", WORKER, pm_exec_path="inherited.js")
    on_sqlite.enqueue("prints").result(MAX_WAIT)
    on_sqlite.app.notify("prices")
    until(lambda: set(on_sqlite.read()) == {"parent", "worker"})
    on_sqlite.app.publish("prices", 1)
    until(lambda: len(on_sqlite.read("events")) == 2)

    assert len(helpers(on_sqlite)) == 2
    on_sqlite.enqueue("unlistens")
    until(lambda: len(helpers(on_sqlite)) == 1)

    worker.terminate()
    assert worker.wait(MAX_WAIT) == 0
    assert set(on_sqlite.read()) == {"parent", "worker"}, "the lock was lost"
    until(lambda: not on_sqlite.processes())


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_work_36_a_stop_signal_to_all_processes_is_not_an_error_for_listeners(on_sqlite, number):
    worker = on_sqlite.start("node", WORKER)
    job = on_sqlite.enqueue("lingers")
    until(lambda: "lingering" in on_sqlite.read())
    for process in on_sqlite.processes():
        os.kill(process, number)
    assert (worker.wait(MAX_WAIT), job.status().state) == (0, "done")


def test_work_36_a_listener_is_told_if_its_process_dies(on_sqlite):
    worker = on_sqlite.start("node", WORKER)
    on_sqlite.enqueue("prints").result(MAX_WAIT)
    for process in helpers(on_sqlite):
        os.kill(process, signal.SIGKILL)
    assert worker.wait(MAX_WAIT) == 1
    assert "has exited with SIGKILL" in "".join(on_sqlite.read("stderr"))


def test_work_37_a_stray_rejection_ends_the_process_by_default(on_sqlite):
    on_sqlite.start("node", WORKER)
    with pytest.raises(esker.JobFailed, match="process ended"):
        on_sqlite.enqueue("strays", {"max_attempts": 1}).result(MAX_WAIT)


def test_work_37_a_stray_rejection_can_be_logged_instead(on_sqlite):
    on_sqlite.start("node", WORKER, '{"exitOnUnhandledRejection": false}')
    assert on_sqlite.enqueue("strays", {"max_attempts": 1}).result(MAX_WAIT) == "finished"
    assert "status 401" in on_sqlite.read()
    log = "".join(on_sqlite.read("stderr"))
    assert "status 401" in log and "SECRET" not in log


def test_work_38_a_logged_error_cannot_control_the_terminal(on_sqlite):
    text = "é\x1b[2J\r\x9b\u202e"
    on_sqlite.start("node", WORKER)
    job = on_sqlite.enqueue("quotes", {"max_attempts": 1}, text=text)
    until(lambda: "[cause]" in "".join(on_sqlite.read("stderr")))

    log = (on_sqlite.folder / "stderr").read_bytes().decode()
    assert not set(log) & set("\x1b\r\x9b\u202e")
    assert r"é\u{1b}[2J\u{d}\u{9b}\u{202e}" + "\n\tsecond line" in log
    assert text in job.status().last_error


def test_work_38_each_control_character_and_direction_mark_is_escaped_in_the_log(on_sqlite):
    codes = [*range(1, 0x20), *range(0x7F, 0xA0), 0x61C, 0x200E, 0x200F, *range(0x202A, 0x202F), *range(0x2066, 0x206A)]
    controls = set(map(chr, codes)) - {"\t", "\n"}
    on_sqlite.start("node", WORKER)
    job = on_sqlite.enqueue("forges", {"max_attempts": 1}, text="".join(controls) + "end")
    until(lambda: "end of the stack" in "".join(on_sqlite.read("stderr")))
    until(lambda: "end of the last cause" in "".join(on_sqlite.read("stderr")))

    assert controls.isdisjoint((on_sqlite.folder / "stderr").read_bytes().decode())
    assert controls <= set(job.status().last_error)
