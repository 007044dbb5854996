// Consumers that act on their events' payloads, and an outbox. consumers.py has the same.
import { appendFileSync, existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';
import { App, Retry } from '../../node/dist/index.js';

const require = createRequire(new URL('../../node/', import.meta.url));
const { DATABASE_URL: url, NAME: name = 'worker', QUEUES: queues, TIMEOUT: timeout = 600 } = process.env;
const app = new App(url);
const log = (file, entry) => appendFileSync(file, `${JSON.stringify(entry)}\n`);

async function act(batch) {
  const payloads = batch.events.map((event) => event.payload);
  log('batches', [name, batch.events.map((event) => event.offset)]);
  if (payloads.includes('fails')) throw new RangeError('on purpose');
  if (payloads.includes('crashes')) process.kill(process.pid, 'SIGKILL');
  while (payloads.includes('waits') && !existsSync(`${name}-goes-on`)) await sleep(20);
  if (payloads.includes('hangs')) await sleep(600_000, null, { signal: batch.signal });
}

async function project(batch) {
  const inserts = [...batch].map(({ offset, payload }) => `INSERT INTO projected VALUES (${offset}, ${Number(Buffer.isBuffer(payload))});`).join('');
  if (!url.startsWith('postgres')) {
    const database = new (require('better-sqlite3'))(url, { timeout: 60_000 });
    return database.transaction(() => batch.saveIn(database.exec(inserts))).immediate();
  }

  const client = new (require('pg').Client)(url);
  await client.connect();
  try {
    await client.query(`BEGIN; ${inserts}`);
    await batch.saveIn(client);
    await client.query('COMMIT');
  } finally {
    await client.end();
  }
}

app.consumer('events', 'blocking', async (batch) => {
  try {
    await act(batch);
    await project(batch);
  } finally {
    log('ends', name);
  }
}, { blocking: true, version: Number(process.env.VERSION ?? 1), batchSize: 3, ttl: 2, timeout: Number(timeout) });

app.consumer('events', 'shared', async (batch) => {
  await act(batch);
  await batch.save();
}, { timeout: Number(timeout) });

app.consumer('events', 'second_blocking', (batch) => batch.save(), { blocking: true });
app.consumer('events', 'second_shared', (batch) => batch.save());

app.task('occupies', () => (log('jobs', 'occupies'), sleep(600_000)), { blocking: true });

app.task('lasts', async () => {
  log('jobs', 'begins');
  while (!existsSync('job-goes-on')) await sleep(20);
  log('jobs', 'ends');
});

app.consumer('events', 'mistaken', async (batch) => {
  const pool = new (require('pg').Pool)({ connectionString: url });
  const saves = await Promise.allSettled(['save', 'saveIn'].map(async (call) => batch[call](pool)));
  log('jobs', saves.map(({ reason }) => reason?.name));
});

app.outbox('webhooks', ({ name: delivery }, job) => {
  log('jobs', [delivery, job.maxAttempts]);
  if (delivery === 'a1' && job.attempt === 1) throw new Retry('unreachable', { delay: 1 });
});

app.use((job, next) => {
  log('runs', job.queue);
  log('processes', [job.queue, process.pid]);
  return next();
});
app.onError(({ consumer = null, queue, jobId, attempt, cause, error }) => log('failures', [consumer, queue, jobId, attempt, cause, error instanceof RangeError]));

await (process.env.IN_PROCESS ? app.start({ queues: queues.split(' ') }) : app.work({ processes: 1, queues: queues.split(' ') }));
