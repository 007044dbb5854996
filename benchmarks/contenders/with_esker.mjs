// Esker's package for Node. with_esker.py fills its queues.
import pg from 'pg';
import { bulk, command, names, ping, started, steps, tuned, url } from './contender.mjs';

const { App } = await import(process.env.BENCHMARK_NODE_PACKAGE);
const CAPACITY = 1000;

async function work(payload, job) {
  started(payload);
  for (let step = 0; step < steps; step++) await job.step(String(step), () => 1);
}

const app = new App(url);
const limit = process.env.BENCHMARK_VARIANT === 'queue limit' ? { concurrency: 100 } : {};
const [task] = names.map((name) => app.task(name, work, tuned ? { prefetch: CAPACITY } : limit));

if (command === 'work') {
  await app.work(tuned ? { capacity: CAPACITY } : {});
} else if (command === 'bulk') {
  await app.migrate();
  await bulk((batch) => task.enqueueMany(batch));
  await app.close();
} else {
  const client = new pg.Client(url);
  await client.connect();
  if (command === 'ping') {
    await ping((payload) => task.enqueueIn(client, payload));
  } else {
    await app.migrate();
    await bulk(async (batch) => {
      await client.query('BEGIN');
      await task.enqueueManyIn(client, batch);
      await client.query('COMMIT');
    });
  }
  await client.end();
}
