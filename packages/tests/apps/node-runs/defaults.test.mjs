// The first code that comes to mind, with default settings. test_defaults.py has the same for Python.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { App, Retry } from '../../../node/dist/index.js';
import { connect, gate, observedApp, require, testApp, url } from './support.mjs';

const isPostgres = url.startsWith('postgres');
const NO_TRANSACTION = /no open transaction/;

/** The same connection as a `Driver` of the app's own. */
function driverOf(database) {
  if (isPostgres) return { engine: 'postgres', execute: async (sql, values) => (await database.query(sql, values)).rows[0] };
  const execute = async (sql, values) => {
    const statement = database.prepare(sql);
    return statement.reader ? statement.get(...values) : void statement.run(...values);
  };
  return { engine: 'sqlite', execute };
}

test('WORK-65 an acknowledgement or a save that would commit by itself is refused', async (context) => {
  const { app, jobs, failures } = await testApp(context);
  const database = await connect(context);
  const connections = [database, driverOf(database)];
  if (isPostgres) {
    connections.push(new (require('pg').Pool)({ connectionString: url }));
    context.after(() => connections[2].end());
  }

  await app.publish('orders', 'tea');
  const acks = app.task('acks', (index, job) => job.ackIn(connections[index]));
  const saves = app.workflow('saves', (index, job) => job.saveIn(connections[index], 'book'));
  for (const [index, connection] of connections.entries()) {
    await Promise.all([acks.enqueue(index), saves.enqueue(index)]);
    app.consumer('orders', `sales ${index}`, (batch) => batch.saveIn(connection));
    await assert.rejects(async () => app.saveOffsetIn(connection, 'orders', 'reader', 1), NO_TRANSACTION);
  }
  await jobs.runReady();

  assert.equal(failures.length, 3 * connections.length);
  for (const { error, dead, consumer } of failures) {
    assert.match(error.message, NO_TRANSACTION);
    assert.equal(dead, consumer === undefined);
  }
  assert.equal(await app.savedOffset('orders', 'sales 0'), 0);
});

test('WORK-65 a transaction needs no earlier write, and of two readers only one saves', async (context) => {
  const { app } = observedApp(context);
  const database = await connect(context);
  const driver = driverOf(database);
  for (const connection of [database, driver]) {
    const offset = await app.publish('clicks', {});
    await driver.execute('BEGIN', []);
    await app.saveOffsetIn(connection, 'clicks', 'reader', offset);
    await driver.execute('COMMIT', []);

    await driver.execute('BEGIN', []);
    await assert.rejects(async () => app.saveOffsetIn(connection, 'clicks', 'reader', offset), /has moved/);
    await driver.execute('ROLLBACK', []);
    await assert.rejects(app.saveOffset('clicks', 'reader', offset), /above the old offset/);
    assert.equal(await app.savedOffset('clicks', 'reader'), offset);
  }
});

test('WORK-66 no call ignores an option', async (context) => {
  const { app } = observedApp(context);
  const database = await connect(context);
  const task = app.task('strict', String);
  const calls = [
    (options) => new App(url, options),
    (options) => new Retry('later', options),
    (options) => app.publish('s', {}, options),
    (options) => app.publishIn(database, 's', {}, options),
    (options) => app.publishAtCommitIn(database, 's', {}, options),
    (options) => app.publishMany('s', [{}], options),
    (options) => app.read('s', options),
    (options) => app.seek('s', 'c', 0, options),
    (options) => app.withLock('l', String, options),
    (options) => app.start(options),
    (options) => app.work(options),
    (options) => task.jobs('ready', options),
    (options) => task.job(1).result(options),
    (options) => task.job(1).cancel(options),
  ];
  for (const call of calls) await assert.rejects(async () => call({ connection: database }), /no option connection/, String(call));

  await assert.rejects(task.enqueue({}, { runAt: Date.now() }), /not milliseconds/);
  await assert.rejects(task.enqueue({}, { delay: Date.now() }), /not milliseconds/);
  await assert.rejects(task.enqueue({}, { delay: new Date() }), /delay is not a number/);
  await assert.rejects(task.enqueueMany([1, 2], { uniqueKey: 'k' }), /only one would remain/);
  await assert.rejects(task.enqueueMany([1, 2], { idempotencyKey: 'k' }), /only one would remain/);
  await task.enqueue({}, { delay: Infinity });
  assert.deepEqual([(await task.jobs('ready')).length, (await task.jobs('scheduled')).length], [0, 1]);
});

test('WORK-66 an argument that JSON would lose is refused', async (context) => {
  const { app } = observedApp(context);
  const database = await connect(context);
  const queue = app.queue('values');
  const calls = [
    (value) => queue.enqueue({ value }),
    (value) => queue.enqueueIn(database, { value }),
    (value) => queue.enqueueMany([[value]]),
    (value) => queue.job(1).signal('go', value),
    (value) => queue.schedule('often', '@daily', { value }),
    (value) => app.publish('values', value),
    (value) => app.publishManyIn(database, 'values', [value]),
  ];
  for (const value of [new Set([1]), new Map(), NaN, -Infinity, new Date('x'), /a/, Promise.resolve(), new Error('x'), String]) {
    for (const call of calls) await assert.rejects(async () => call(value), /JSON would lose/, String(call));
  }

  const job = await queue.enqueue({ day: new Date(0), missing: undefined, point: new (class { x = 1; })(), none: null });
  assert.deepEqual((await job.status()).payload, { day: '1970-01-01T00:00:00.000Z', point: { x: 1 }, none: null });
});

test('WORK-06 a test leaves the app\'s own store alone', async (context) => {
  const { app } = observedApp(context);
  const greeted = [];
  const greet = app.task('greet', (name) => greeted.push(name));
  const real = await greet.enqueue('a real user');
  const jobs = await app.test();
  await greet.enqueue('a mock');
  const database = await connect(context);
  assert.throws(() => greet.enqueueIn(database, 'a mock'), /would write to another/);
  await jobs.runReady();
  await jobs.close();
  assert.deepEqual([greeted, (await real.status()).state], [['a mock'], 'pending']);
});

test('WORK-67 a lock inside itself throws', async (context) => {
  const { app } = observedApp(context);
  await app.withLock('outer', () => app.withLock('inner', async () => {
    await assert.rejects(app.withLock('outer', assert.fail), /would wait for itself/);
    await assert.rejects(app.withLock('outer', assert.fail, { timeout: 0 }), /is taken/);
  }));
  assert.equal(await app.withLock('outer', ({ fence }) => fence), 2);
});

test('WORK-47 a signal or the cancellation of its job ends a wait for a lock or a result', async (context) => {
  const { app } = observedApp(context);
  const [held, release] = [gate(), gate()];
  const holding = app.withLock('report', () => (held.open(), release));
  await held;

  const giveUp = new AbortController();
  const waiting = app.withLock('report', assert.fail, { signal: giveUp.signal });
  giveUp.abort(new Error('the user has left'));
  await assert.rejects(waiting, /the user has left/);

  const never = await app.queue('unserved').enqueue({});
  let began, ended;
  const wait = (kind) => {
    began.open();
    return kind === 'lock' ? app.withLock('report', assert.fail) : never.result();
  };
  app.use((_, next) => next().catch(ended.open));
  const tasks = [app.task('waits', wait), app.workflow('waitsInWorkflow', wait)];
  const worker = await app.start();
  for (const task of tasks) {
    for (const kind of ['lock', 'result']) {
      [began, ended] = [gate(), gate()];
      const job = await task.enqueue(kind);
      await began;
      await job.cancel();
      assert.equal((await ended).name, 'Interrupted');
    }
  }
  release.open();
  await Promise.all([holding, worker.stop()]);
});

test('WORK-68 a deferred transaction can take the write lock first', async (context) => {
  const { app } = observedApp(context);
  const database = await connect(context);
  const driver = driverOf(database);
  for (const connection of [database, driver]) {
    await driver.execute('BEGIN', []);
    assert.equal(await app.takeWriteLockIn(connection), undefined);
    if (!isPostgres) assert.throws(() => new (require('better-sqlite3'))(url, { timeout: 0 }).exec('BEGIN IMMEDIATE'), /locked/);
    await driver.execute('COMMIT', []);
  }
});
