// pg-boss. It has no steps, so each is a row that the handler commits.
import { PgBoss } from 'pg-boss';
import { command, concurrency, payloads, ping, report, steps, url } from './contender.mjs';

const WORKERS = 2;
const boss = new PgBoss({ connectionString: url, useListenNotify: true });
await boss.start();
await boss.createQueue('work', { notify: true });

async function work({ id, data }) {
  if (data.mark) report();
  for (let step = 0; step < steps; step++) await boss.getDb().executeSql('INSERT INTO steps VALUES ($1, $2, $3)', [id, step, 1]);
}

if (command === 'work') {
  const options = { batchSize: concurrency / WORKERS, localConcurrency: WORKERS, burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 };
  await boss.work('work', options, (batch) => Promise.all(batch.map(work)));
} else {
  if (command === 'fill') await boss.insert('work', payloads().map((data) => ({ data })));
  else await ping((data) => boss.send('work', data));
  await boss.stop();
}
