// The Node app of test_endings.py, which describes its tasks and files.
import { once } from 'node:events';
import { appendFileSync } from 'node:fs';
import { App, Fail, Snooze } from '../../node/dist/index.js';

const logger = {
  warn: (message) => console.error(`WARNING ${message}`),
  error: (message) => console.error(`ERROR ${message}`),
};
const app = new App(process.env.DATABASE_URL, { logger });

async function end({ action }, job) {
  appendFileSync('log', `${job.id}\n`);
  if (action === 'raise') throw new Error('broken');
  if (action === 'fail') throw new Fail('broken');
  if (action === 'crash') process.kill(process.pid, 'SIGKILL');
  if (action === 'snooze') throw new Snooze(3600);
  if (action === 'sleep') await job.sleep('nap', 3600);
  if (action === 'hold' || action === 'time_out') {
    if (!job.signal.aborted) await once(job.signal, 'abort');
    job.signal.throwIfAborted();
  }
}

app.task('endings', end);
app.task('timeouts', end, { timeout: 0.1 });
app.onError(({ jobId, dead, cause }) => appendFileSync('hooks', `${jobId} ${dead ? 'dead' : 'retried'} ${cause}\n`));

await app.work({ grace: 0, processes: 1, metrics: '127.0.0.1:0' });
