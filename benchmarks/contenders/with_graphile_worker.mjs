// graphile-worker. The tuned settings are those of https://worker.graphile.org/docs/performance, with a longer local queue.
import { makeWorkerUtils, run } from 'graphile-worker';
import { bulk, command, names, payloads, ping, started, tasks, tuned, url } from './contender.mjs';

const TUNING = { concurrentJobs: 24, maxPoolSize: 25, localQueue: { size: 2000 }, completeJobBatchDelay: 0, failJobBatchDelay: 0 };

if (command === 'work') {
  const taskList = Object.fromEntries(names.map((name) => [name, started]));
  const runner = await run({ connectionString: url, taskList, preset: { worker: tuned ? TUNING : {} } });
  await runner.promise;
} else {
  const utils = await makeWorkerUtils({ connectionString: url });
  await utils.migrate();
  const enqueueMany = (batch) => utils.addJobs(batch.map((payload, number) => ({ identifier: names[number % tasks], payload })));
  if (command === 'fill') await enqueueMany(payloads());
  else if (command === 'bulk') await bulk(enqueueMany);
  else await ping((payload) => utils.addJob(names[0], payload));
  await utils.release();
}
