// An app whose second version has lost a task. deployed.py has the same.
import { App } from '../../node/dist/index.js';

const app = new App(process.env.DATABASE_URL, { name: 'shop' });
app.task('export', (_, job) => job.report({ rows: 7 }).then(() => 'exported'), { keepDone: 3600 });
if (process.env.VERSION === '1') app.task('digest', () => undefined, { blocking: true, schedule: '@yearly', latestOnly: true, concurrency: 2 });

const [command, ...flags] = process.argv.slice(2);
if (command === 'worker') {
  const given = new Map(flags.map((flag) => flag.split('=')));
  await app.work({
    queues: given.get('--queue')?.split(','),
    excludeQueues: given.get('--exclude-queue')?.split(','),
    metrics: given.get('--metrics'),
  });
} else {
  for (const entry of await app.removeUndeclared()) console.log(`removed ${entry}`);
  await app.close();
}
