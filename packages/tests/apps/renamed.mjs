// A workflow whose second version has moved and renamed the step `charge`. renamed.py has a synchronous one.
import { appendFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import { App } from '../../node/dist/index.js';

const DAY = 86_400;

const app = new App(process.env.DATABASE_URL);

const log = (line) => appendFileSync('log', `${line}\n`);

// The timeout shortens a replay's wait for other work.
app.workflow('orders', async (_, job) => {
  const isOld = process.env.VERSION === '1';
  // Esker sees other work while the first answer arrives.
  const reserved = job.step('reserve', () => 0);
  await setTimeout(100);
  await reserved;
  if (isOld) await job.step('charge', () => log('charge'));
  await job.step('book', () => 0);
  await job.wait('go', DAY);
  if (!isOld) await job.step('pay', () => log('pay'));
}, { strictReplay: process.env.STRICT === '1', keepDone: DAY, timeout: 8 });

await app.work({ processes: 1 });
