// The worker in Node. A job's payload names the script that it runs.
import { setTimeout as sleep } from 'node:timers/promises';
import { App, each, Fail, range, Snooze, transaction, url } from './connection.mjs';

const HOUR = 3600;
const nothing = () => {};
const app = new App(url, { logger: { error: nothing, warn: nothing } });

const plain = app.task('plain', runScript);
app.workflow('flow', runScript);

const SCRIPTS = {
  run: nothing,
  fail: (job, names, text) => Promise.reject(new Fail(text)),
  report: (job, names) => each(names, (name) => job.report(name)),
  save_in: (job, names, text) =>
    transaction(async (connection) => {
      await each(names, (name) => job.saveIn(connection, name, text));
      await job.ackIn(connection);
    }),
  step: (job, names, text) => each(names, (name) => job.step(name, () => text)),
  async replay(job, names, text) {
    await SCRIPTS.step(job, names, text);
    if (await job.saved('replayed')) return;
    await job.step('replayed', () => true);
    throw new Snooze(0);
  },
  parallel_steps: (job, names, text) => Promise.all(names.map((name) => job.step(name, () => text))),
  sleep: (job, names) => each(names, (name) => job.sleep(name, 0)),
  race(job, names) {
    const waits = Object.fromEntries(names.map((name) => [name, job.wait(name, HOUR)]));
    return job.race({ ...waits, winner: job.step('winner', nothing) });
  },
  receive: (job, names) => each(names, () => job.receive('signal', HOUR)),
  patch: (job, names) => each(names, (name) => job.patched(name)).then(() => job.retirePatch('retired')),
  async spawn(job, names) {
    await job.spawn('children', plain, Array(names.length).fill({ operation: 'run', count: 0 }));
    await job.join('children');
    await job.children('children');
  },
};

async function runScript({ operation, count, text }, job) {
  const names = range(count).map((number) => `step-${number}`);
  await (SCRIPTS[operation] ?? nothing)(job, names, text);
}

app.outbox('outbox', nothing);
app.consumer('consumed', 'reader', (batch) => batch.save());
app.onError(() => sleep(10));
for (const number of range(Number(process.env.GROWTH_QUEUES))) app.outbox(`declared-${number}`, nothing);
for (const number of range(Number(process.env.GROWTH_CONSUMERS))) app.consumer(`declared-${number}`, 'reader', nothing);
await app.work();
