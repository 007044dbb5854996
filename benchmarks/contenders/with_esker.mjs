// Esker's package for Node.
import pg from 'pg';
import { App } from '../../packages/node/dist/index.js';
import { command, concurrency, payloads, ping, report, steps, url } from './contender.mjs';

const app = new App(url);
const work = app.task('work', async ({ mark }, job) => {
  if (mark) report();
  for (let step = 0; step < steps; step++) await job.step(String(step), () => 1);
}, { prefetch: concurrency });

if (command === 'work') {
  await app.work({ capacity: concurrency });
} else {
  await app.migrate();
  const client = new pg.Client(url);
  await client.connect();
  if (command === 'fill') {
    await client.query("SELECT esker.enqueue_job('work', p) FROM json_array_elements_text($1) p", [JSON.stringify(payloads())]);
  } else {
    await ping((payload) => work.enqueueIn(client, payload));
  }
  await client.end();
}
