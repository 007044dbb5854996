import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { app, db, effects, orders } from './database.js';
import { placeOrder } from './tasks.js';
import { currentTraceId, inSpan } from './tracing.js';

after(() => db.$client.end());

void test('an order runs all tasks', async (context) => {
  await Promise.all([db.delete(orders), db.delete(effects)]);
  const jobs = await app.test(process.env.DATABASE_URL);
  context.after(jobs.close);
  await inSpan('request', () => db.transaction((tx) => placeOrder(tx, 1)));
  await jobs.runReady();
  assert.equal(await db.$count(effects), 18);
  await jobs.advance(1);
  await jobs.runReady();
  assert.equal(await db.$count(effects), 20);
});

void test('WORK-16 a run has the trace of its enqueue, and no other', async (context) => {
  const traced = app.task('traced', currentTraceId, { keepDone: 3600 });
  const [setupId, jobs] = await inSpan('setup', async () => [currentTraceId(), await app.test()] as const);
  context.after(jobs.close);
  const [traceId, inside] = await inSpan('request', async () => [currentTraceId(), await traced.enqueue({})] as const);
  const outside = await traced.enqueue({});
  const runnerId = await inSpan('runner', () => jobs.runReady().then(currentTraceId));
  assert.ok(traceId);
  assert.equal(await inside.result(), traceId);
  assert.ok(![setupId, traceId, runnerId].includes(await outside.result()));
});
