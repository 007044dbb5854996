// pg-boss. It has no steps, so each is a row that the handler commits.
import { PgBoss } from 'pg-boss';
import { bulk, command, payloads, ping, started, steps, url } from './contender.mjs';

const boss = new PgBoss({ connectionString: url, useListenNotify: true });
await boss.start();
await boss.createQueue('work', { notify: true });

async function work({ id, data }) {
  started(data);
  for (let step = 0; step < steps; step++) await boss.getDb().executeSql('INSERT INTO steps VALUES ($1, $2, $3)', [id, step, 1]);
}

if (command === 'work') {
  const options = { batchSize: 5000, localConcurrency: 2, burstWhenBatchFull: true, pollingIntervalSeconds: 0.5 };
  await boss.work('work', options, (batch) => Promise.all(batch.map(work)));
} else {
  const enqueueMany = (batch) => boss.insert('work', batch.map((data) => ({ data })));
  if (command === 'fill') await enqueueMany(payloads());
  else if (command === 'bulk') await bulk(enqueueMany);
  else await ping((data) => boss.send('work', data));
  await boss.stop();
}
