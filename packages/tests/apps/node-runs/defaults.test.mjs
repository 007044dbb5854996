// The first code that comes to mind, with default settings. test_defaults.py has the same for Python.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { App, EskerError, Fail, JobFailed, Retry, StepError } from '../../../node/dist/index.js';
import { connect, gate, observedApp, require, testApp, url } from './support.mjs';

const isPostgres = url.startsWith('postgres');
const onOneEngine = isPostgres ? test.skip : test;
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
    (options) => task.job(1).redrive(options),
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

onOneEngine('WORK-06 a wait for a result ends with its test', async (context) => {
  const { app } = observedApp(context);
  const jobs = await app.test();
  const job = await app.task('never', String).enqueue({});
  const waiting = assert.rejects(job.result(), EskerError);
  await job.status();
  await jobs.close();
  await waiting;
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

function refuse() {
  throw new Fail('refused');
}

onOneEngine('CP-18 a renamed step does not pay twice', async (context) => {
  const { app, runDays } = await testApp(context);
  const payments = [];
  let name = 'charge';
  // The replay waits for the missing step, but only for a part of the timeout.
  const handle = await app.task('renamed', async (_, job) => {
    await job.step(name, () => payments.push(name));
    await job.sleep('rest', 60);
  }, { timeout: 8 }).enqueue();
  await runDays(1);
  name = 'pay';
  await runDays(1);
  assert.deepEqual(payments, ['charge']);
  await assert.rejects(handle.result(), /the new step "pay"/);
});

onOneEngine('WORK-13 a task that catches the error of a step and sleeps pays once', async (context) => {
  const { app, runDays } = await testApp(context);
  const payments = [];
  let declines = 3;
  const handle = await app.task('pays', async (_, job) => {
    try {
      await job.step('card', () => (declines-- > 0 ? assert.fail() : payments.push('card')));
    } catch (error) {
      await job.step('wallet', () => payments.push(error instanceof StepError && 'wallet'));
    }
    await job.sleep('rest', 60);
  }).enqueue();
  await runDays(4);
  assert.deepEqual([(await handle.status()).state, payments], ['done', ['wallet']]);
});

onOneEngine('WORK-13 no compensation overtakes a running step', async (context) => {
  const { app, jobs } = await testApp(context);
  const effects = [];
  const hasFailed = gate();
  // The pause gives a wrong refund its chance.
  const charge = () => hasFailed.then(() => sleep(200)).then(() => effects.push('charge'));
  await app.task('gathers', async (_, job) => {
    try {
      await Promise.all([job.step('charge', charge), job.step('reserve', () => (hasFailed.open(), refuse()))]);
    } catch {
      await job.step('refund', () => effects.push('refund'));
    }
  }).enqueue();
  await jobs.runReady();
  assert.deepEqual(effects, ['charge', 'refund']);
});

onOneEngine('CP-05 a join throws for a dead child, unless that is allowed', async (context) => {
  const { app, jobs } = await testApp(context);
  const child = app.task('dies', refuse);
  const parent = app.task('joins', async (rest, job) => {
    await job.spawn('parts', child, [{}]);
    return (await job.join('parts', ...rest)).dead;
  });
  const strict = await parent.enqueue([]);
  const tolerant = [await parent.enqueue([{ allowDead: true }]), await parent.enqueue([60, { allowDead: true }])];
  await jobs.runReady();
  await assert.rejects(strict.result(), /DeadChildren/);
  for (const handle of tolerant) assert.equal(await handle.result(), 1);
});

onOneEngine('CP-12 a cancellation includes the children', async (context) => {
  const { app, jobs } = await testApp(context);
  const child = app.queue('unserved child');
  const parent = app.task('spawns', (_, job) => job.spawn('parts', child, [{}]).then(() => job.join('parts')));
  const count = async () => (await child.jobs('ready')).length;
  for (const [options, left] of [[undefined, 0], [{ children: false }, 1]]) {
    const handle = await parent.enqueue();
    await jobs.runReady();
    assert.deepEqual([await count(), await handle.cancel(options), await count()], [1, true, left]);
  }
});

onOneEngine('CP-24 a job that sleeps under a lock is dead, and releases the lock', async (context) => {
  const { app, jobs } = await testApp(context);
  const handle = await app.task('dozes', (_, job) => app.withLock('doze', () => job.sleep('rest', 60)).catch(assert.fail)).enqueue();
  await jobs.runReady();
  await assert.rejects(handle.result(), /the lock "doze".*serial key/);
  await app.withLock('doze', String, { timeout: 0 });
});

onOneEngine('CP-24 a retried step keeps its lock', async (context) => {
  const { app, jobs } = await testApp(context);
  const seen = [];
  const handle = await app.task('updates', async (_, job) => {
    await app.withLock('stock', async ({ fence }) => {
      await job.step('read', () => 0);
      await job.step('write', ({ attempt }) => {
        seen.push([attempt, fence]);
        if (attempt === 1) throw new Retry('later', { delay: 1 });
      });
    });
    await job.sleep('rest', 60);
  }).enqueue();
  assert.deepEqual([await jobs.runReady(), seen, (await handle.status()).state], [1, [[1, 1], [2, 1]], 'pending']);
});

onOneEngine('CP-24 only a replayed step in the block of a lock makes its job dead', async (context) => {
  const { app, jobs } = await testApp(context);
  const task = app.task('updates', ({ isBeside }, job) => {
    const hasLock = gate();
    const read = () => hasLock.then(() => job.step('read', () => 0));
    const beside = isBeside && read();
    return app.withLock('stock', async () => {
      hasLock.open();
      await (beside || read());
      if (job.attempt === 1) throw new Retry('again', { delay: 0 });
      await job.step('write', () => 0);
    });
  });
  const handles = [await task.enqueue({ isBeside: true }), await task.enqueue({ isBeside: false })];
  await jobs.runReady();
  assert.equal(await handles[0].result(), null);
  await assert.rejects(handles[1].result(), /interrupted under the lock "stock"/);
});

onOneEngine('WORK-16 a task without steps leaves the lock of its background work alone', async (context) => {
  const { app, jobs } = await testApp(context);
  const [hasLock, mayEnd] = [gate(), gate()];
  let background;
  await app.task('begins', () => {
    background = app.withLock('cache', () => (hasLock.open(), mayEnd));
    return hasLock;
  }).enqueue();
  await jobs.runReady();
  mayEnd.open('held');
  assert.equal(await background, 'held');
});

test('CQ-27 the options of a task hold whoever enqueues', async (context) => {
  const { app, jobs, runDays } = await testApp(context);
  const payouts = [];
  app.task('payout', (source) => assert.fail(payouts.push(source)), { maxAttempts: 1 });
  await jobs.runReady();
  execFileSync(process.env.ESKER_PROGRAM, ['--store', url, 'queue', 'enqueue', 'payout', '"command"']);
  await app.queue('payout').enqueue('service');
  await app.queue('payout').enqueue('twice', { maxAttempts: 2 });
  await runDays(4);
  assert.deepEqual(payouts.sort(), ['command', 'service', 'twice', 'twice']);
});

onOneEngine('CD-09 a task cannot take the schedule of another', async (context) => {
  const { app } = observedApp(context);
  await app.queue('digest').schedule('for ada', '@yearly', {});
  await assert.rejects(app.queue('invoice').schedule('for ada', '@yearly', {}), /another task has a schedule/);
  assert.ok(await app.unschedule('for ada'));
});

test('CJ-63 each job can be asked for its result', async (context) => {
  const { app, jobs, failures } = await testApp(context);
  const results = [7, undefined, 1n, 'x'.repeat(2 << 20), 'é'.repeat(9 << 20)];
  const task = app.task('computes', (index) => results[index]);
  const [number, nothing, noJson, tooLarge, tooLong, cancelled] = await Promise.all([0, 1, 2, 3, 4, 0].map((index) => task.enqueue(index)));
  await cancelled.cancel();
  assert.deepEqual([await jobs.runReady(), failures], [5, []]);

  assert.deepEqual([await number.result(), await nothing.result(), await nothing.status()], [7, null, null]);
  for (const [job, reason] of [[noJson, /not JSON/], [tooLarge, /large/], [tooLong, /16 MiB/], [cancelled, /cancelled/], [task.job(9999), /9999/]]) {
    await assert.rejects(job.result(), (error) => error instanceof EskerError && !(error instanceof JobFailed) && reason.test(error.message));
  }
});

onOneEngine('CJ-63 a result loses its functions, but no data', async (context) => {
  const { app, jobs, failures } = await testApp(context);
  const results = [{ rows: [1], parse: String }, new Set([1]), [NaN]];
  const task = app.task('computes', (index) => results[index]);
  const [rows, ...lossy] = await Promise.all(results.map((_, index) => task.enqueue(index)));
  assert.deepEqual([await jobs.runReady(), failures, await rows.result()], [3, [], { rows: [1] }]);
  for (const job of lossy) await assert.rejects(job.result(), /JSON would lose/);
});

onOneEngine('WORK-66 an option without its key is refused', async (context) => {
  const { app } = observedApp(context);
  const queue = app.queue('keyless');
  for (const [key, options] of Object.entries({ uniqueKey: { onRepeat: 'replace' }, serialKey: { serialLimit: 2 }, idempotencyKey: { idempotencyTtl: 9 } })) {
    const calls = [() => queue.enqueue({}, options), () => queue.enqueueMany([{}], options), () => queue.enqueueMany([{}], [options]), () => queue.schedule('often', '@daily', {}, options)];
    for (const call of calls) await assert.rejects(call, new RegExp(`applies only to a job with a ${key}`));
    await queue.enqueue({}, { ...options, [key]: 'k' });
    await app.task(`declares ${key}`, String, options).enqueue({});
  }
});

onOneEngine('WORK-50 a subscription after an offset beyond the newest throws', async (context) => {
  const { app } = observedApp(context);
  await app.publish('short', 1);
  await assert.rejects(app.subscribe('short', { after: 500 })[Symbol.asyncIterator]().next(), /500/);
});
