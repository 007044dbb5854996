// Tasks that share serial keys and tenants. customers.py has the same. `TASKS` names those that this worker has.
import { appendFileSync, existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { App } from '../../node/dist/index.js';

const app = new App(process.env.DATABASE_URL);

async function work({ waits }, job) {
  const log = (event) => appendFileSync('log', `${job.queue} of ${job.serialKey ?? job.tenant} ${event}\n`);
  log('begins');
  while (waits && !existsSync('go')) await sleep(10);
  log('ends');
}

for (const name of process.env.TASKS.split(' ')) app.task(name, work);
await app.work();
