// What the tests in this folder share. test_node_runs.py runs them.
import { createRequire } from 'node:module';
import { App } from '../../../node/dist/index.js';

export const require = createRequire(new URL('../../../node/', import.meta.url));
export const url = process.env.DATABASE_URL;
export const DAY = 86_400;
export const KEPT = { keepDone: 1e7 };

/** A promise with its `resolve`. */
export function gate() {
  let open;
  return Object.assign(new Promise((resolve) => (open = resolve)), { open });
}

let apps = 0;

/** An app that records its log and its failures. */
export function observedApp(context) {
  const logged = [];
  const failures = [];
  const failed = gate();
  const method = (level) => (message, error) => logged.push({ level, message, error });
  const app = new App(url, { name: `app ${++apps}`, logger: { warn: method('warn'), error: method('error') } });
  app.onError((failure) => {
    failures.push(failure);
    failed.open(failure);
  });
  context.after(() => app.close());
  return { app, logged, failures, failed };
}

/** The same with a manual clock. `runDays` runs all jobs on each of so many days. */
export async function testApp(context) {
  const observed = observedApp(context);
  const jobs = await observed.app.test(url);
  const runDays = async (days) => {
    for (let day = 0; day < days; day++) {
      await jobs.runReady();
      await jobs.advance(DAY);
    }
  };
  return { ...observed, jobs, runDays };
}

export async function connect(context) {
  if (!url.startsWith('postgres')) return new (require('better-sqlite3'))(url, { timeout: 60_000 });
  const client = new (require('pg').Client)(url);
  context.after(() => client.end());
  await client.connect();
  return client;
}

/** Runs `work` in a transaction of a connection from `connect`. */
export async function committed(database, work) {
  const run = (sql) => (database.exec ? database.exec(sql) : database.query(sql));
  await run('BEGIN');
  await work();
  await run('COMMIT');
}

/** The result of a job that is done, and otherwise its state. */
export async function outcome(job) {
  const { state, result } = await job.status();
  return state === 'done' ? result : state;
}

/** An error like those of axios. */
export function errorWithSecrets() {
  const cause = Object.assign(new RangeError('socket closed'), { token: 'SECRET', cause: { password: 'SECRET' } });
  return Object.assign(new Error('status 401', { cause }), { name: 'AxiosError', config: { headers: { Authorization: 'Bearer SECRET' } } });
}
