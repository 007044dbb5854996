"""Stopping a Node worker while a job runs."""

import os
import signal

from conftest import MAX_WAIT, ROOT, until

SCRIPT = """
const { App } = require(process.argv[1]);
const { appendFileSync } = require('node:fs');
const { once } = require('node:events');
const app = new App('app.db');
app.task('slow', async (_, job) => {
  const stopping = once(job.stopping, 'abort');
  appendFileSync('log', 'started\\n');
  await stopping;
  void (await worker).stop();
  await job.report('still working');
  return 'finished';
}, { keepDone: 600 });
const worker = app.start();
"""


def test_work_23_stop_lets_jobs_finish_after_the_program_has_had_its_own_signal(on_sqlite):
    job = on_sqlite.enqueue("slow")
    app = on_sqlite.start("node", "-e", SCRIPT, ROOT / "packages/node")
    until(on_sqlite.read)
    [program] = [process for process, command in on_sqlite.processes().items() if "--parent" in command]
    os.kill(program, signal.SIGTERM)
    assert app.wait(MAX_WAIT) == 0
    assert job.status().result == "finished"


OUTLASTING_SCRIPT = """
const { App } = require(process.argv[2]);
const { appendFile } = require('node:fs/promises');
const app = new App('app.db');
app.task('endless', async (_, job) => {
  process.once('beforeExit', () => appendFile('log', `flushed ${job.signal.aborted}\\n`));
  await appendFile('log', 'started\\n');
  await new Promise(() => setInterval(String, 1000));
});
app.listen('prices', String).then(() => app.work({ grace: 1 }));
"""


def test_work_17_exit_handlers_flush_although_a_job_outlasts_the_grace_period(on_sqlite):
    on_sqlite.enqueue("endless")
    (on_sqlite.folder / "jobs.cjs").write_text(OUTLASTING_SCRIPT)
    worker = on_sqlite.start("node", "jobs.cjs", ROOT / "packages/node")
    until(on_sqlite.read)

    worker.terminate()
    assert (worker.wait(MAX_WAIT), on_sqlite.read()) == (0, ["started", "flushed true"])
