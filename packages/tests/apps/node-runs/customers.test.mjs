// Keys across tasks, a customer's jobs, and plans that an app undoes. test_customers.py runs this.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { EskerError, Fail } from '../../../node/dist/index.js';
import { KEPT, connect, testApp, url } from './support.mjs';

const keysOf = ({ tenant, serialKey, uniqueKey }) => [tenant, serialKey, uniqueKey];

test('WORK-70: a job shows its tenant and keys', async (context) => {
  const { app, jobs } = await testApp(context);
  const task = app.task('keyed', (_, job) => keysOf(job), KEPT);
  const keyed = await task.enqueue({}, { tenant: 't', tenantLimit: 1, serialKey: 's', uniqueKey: 'u' });
  const plain = await task.enqueue({});
  assert.deepEqual(keysOf(await keyed.status()), ['t', 's', 'u']);
  await jobs.runReady();

  const expected = [['t', 's', 'u'], [null, null, null]];
  assert.deepEqual([await keyed.result(), await plain.result()], expected);
  assert.deepEqual((await task.jobs('done')).map(keysOf), expected);
});

test("WORK-70: waiting for a job behind one's own throws", async (context) => {
  const { app, jobs } = await testApp(context);
  const inner = app.task('inner', () => undefined);
  const outer = app.task('outer', async (shared) => (await inner.enqueue({}, shared)).result().catch(String), KEPT);

  for (const [shared, error] of [[{ serialKey: 'user 7' }, /serial key/], [{ tenant: 'waits', tenantLimit: 1 }, /tenant/]]) {
    const job = await outer.enqueue(shared, shared);
    assert.equal(await jobs.runReady(), 2);
    assert.match(await job.result(), error);
  }
});

test("WORK-71, WORK-72: one call lists and counts a customer's jobs, and a dead one can be deleted", async (context) => {
  const { app, jobs } = await testApp(context);
  const ada = { tenant: 'ada', tenantLimit: 1 };
  const report = app.task('export', async (_, job) => void (await job.report({ rows: 5 })), KEPT);
  const deliver = app.outbox('refused', () => Promise.reject(new Fail('no')));
  const done = await report.enqueue({ month: 3 }, ada);
  const dead = await deliver.enqueue({}, ada);
  await jobs.runReady();
  const later = await report.enqueue({}, { ...ada, delay: 86_400, uniqueKey: 'april' });
  const other = await report.enqueue({}, { tenant: 'bob', tenantLimit: 1 });

  const page = await app.jobs({ tenant: 'ada' });
  assert.deepEqual(page.counts, { ready: 0, scheduled: 1, running: 0, dead: 1, done: 1, isCut: false });
  assert.deepEqual(page.jobs.map(({ task, state }) => `${task} ${state}`), ['export scheduled', 'refused dead', 'export done']);
  const [, failed, finished] = page.jobs;
  assert.deepEqual([finished.payload, finished.progress, finished.doneAt], [{ month: 3 }, { rows: 5 }, finished.createdAt]);
  assert.deepEqual([failed.attempts, failed.lastError, failed.doneAt], [1, 'no', null]);

  for (const [query, expected] of [
    [{ task: report }, [other, later, done]],
    [{ task: 'refused' }, [dead]],
    [{ key: 'april' }, [later]],
    [{ tenant: 'ada', state: ['dead', 'done'], oldestFirst: true }, [done, dead]],
    [{ tenant: 'ada', after: (await app.jobs({ tenant: 'ada', limit: 2 })).next }, [done]],
    [{ limit: 0 }, []],
  ]) {
    assert.deepEqual((await app.jobs(query)).jobs.map(({ id }) => id), expected.map(({ id }) => id));
  }
  for (const query of [{ tenant: undefined }, { tenant: null }, { customer: 'ada' }, { task: 7 }, { tenant: 7 }, { after: '5' }]) await assert.rejects(app.jobs(query), TypeError);
  await assert.rejects(app.jobs({ state: 'pending' }), /the state must be/);

  const handle = app.queue(failed.queue).job(failed.id);
  assert.deepEqual([await later.deleteDead(), await handle.deleteDead(), await handle.deleteDead()], [false, true, false]);
});

test('WORK-73: a rollback undoes a cancellation and a schedule', async (context) => {
  const { app } = await testApp(context);
  const db = await connect(context);
  const run = (sql) => (db.exec ? db.exec(sql) : db.query(sql));
  const report = app.queue('undone');
  const job = await report.enqueue({});
  await report.schedule('undone old', '@yearly', {});
  const schedule = await report.prepareSchedule('undone new', '@yearly', { user: 'adä' });
  const taken = await app.queue('other').prepareSchedule('undone new', '@yearly', {});
  await assert.rejects(report.prepareSchedule('wrong', 'often', {}), /often/);

  for (const [end, expected] of [['ROLLBACK', [1, 'undone old']], ['COMMIT', [0, 'undone new']]]) {
    await run('BEGIN');
    const calls = [() => job.cancelIn(db), () => job.cancelIn(db), () => app.unscheduleIn(db, 'undone old'), () => app.unscheduleIn(db, 'undone old'), () => schedule.saveIn(db)];
    const values = [];
    for (const call of calls) {
      const value = call();
      // A synchronous transaction would end before a promise.
      assert.equal(value instanceof Promise, url.startsWith('postgres'));
      values.push(await value);
    }
    assert.ok(values.pop() > Date.now());
    assert.deepEqual(values, [true, false, true, false]);
    await assert.rejects(async () => taken.saveIn(db), (error) => error instanceof EskerError && /another task/.test(error.message));
    await run(end);

    const names = (await app.schedules({ task: report })).map(({ name }) => name);
    assert.deepEqual([(await app.jobs({ task: report })).counts.ready, ...names], expected);
  }
  assert.deepEqual((await app.getSchedule('undone new')).payload, { user: 'adä' });
});

test("WORK-74: run-time schedules are listed and paused, and take their task's present options", async (context) => {
  const old = await testApp(context);
  const report = old.app.task('report', assert.fail, { maxAttempts: 5, tenantLimit: 2 });
  const nextAt = await report.schedule('for ada', '@every 1m', 'ada', { latestOnly: true });
  await report.schedule('for bob', '@every 1m', 'bob', { maxAttempts: 7, tenant: 'bob' });

  const { app, jobs } = await testApp(context);
  const runs = [];
  app.task('report', (user, job) => void runs.push(`${user} ${job.maxAttempts} ${job.tenant}`), { maxAttempts: 9 });
  assert.deepEqual([await app.pauseSchedule('for ada'), await app.pauseSchedule('none'), await app.getSchedule('none')], [true, false, null]);
  assert.deepEqual(await app.schedules({ prefix: 'for ', limit: 1 }), [
    { name: 'for ada', spec: '@every 1m', task: 'report', queue: 'report', payload: 'ada', nextAt, isPaused: true, latestOnly: true, isDeclared: false },
  ]);
  assert.deepEqual((await app.schedules({ task: 'report', after: 'for ada' })).map(({ name }) => name), ['for bob']);
  await jobs.advance(60);
  await jobs.runReady();
  assert.deepEqual([await app.resumeSchedule('for ada'), await app.unschedule('for bob')], [true, true]);
  await jobs.advance(60);
  await jobs.runReady();
  assert.deepEqual(runs, ['bob 7 bob', 'ada 9 null']);
});

test('WORK-75: another service fills an outbox by its name', async (context) => {
  const webhooks = (await testApp(context)).app.outboxQueue('webhooks', { serialKey: 'order 7' });
  await webhooks.enqueue(1);
  await webhooks.enqueueMany([2]);
  await webhooks.enqueueIn(await connect(context), 3);

  const { app, jobs } = await testApp(context);
  const delivered = [];
  app.outbox('webhooks', (number, job) => void delivered.push([number, job.maxAttempts]));
  await jobs.runReady();
  assert.deepEqual(delivered, [[1, 5], [2, 5], [3, 5]]);
});
