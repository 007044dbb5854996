// The package for Node: drivers, streams and locks, and its helper for tests. test_node.py runs this on both engines.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { after, test } from 'node:test';
import { App, EskerError, JobFailed, Snooze } from '../../node/dist/index.js';

const require = createRequire(new URL('../../node/', import.meta.url));
const url = process.env.DATABASE_URL;
const isPostgres = url.startsWith('postgres');
const app = new App(url);
const database = isPostgres ? new (require('pg').Client)(url) : new (require('better-sqlite3'))(url);
const exec = (sql) => (isPostgres ? database.query(sql) : database.exec(sql));
const execute = async (sql, values) => (isPostgres ? (await database.query(sql, values)).rows[0] : database.prepare(sql)[sql.startsWith('SELECT') ? 'get' : 'run'](...values));
if (isPostgres) await database.connect();
after(() => Promise.all([app.close(), isPostgres ? database.end() : database.close()]));

test('missing tables and wrong options get clear errors', async () => {
  await assert.rejects(async () => app.queue('q').enqueueIn(database, {}), /app\.migrate/);
  await app.migrate();
  await assert.rejects(app.queue('q').enqueue({}, { dealy: 1 }), /no option dealy/);
  await assert.rejects(app.queue('q').enqueue({}, { runAt: new Date('x') }), /not a number/);
  await assert.rejects(app.queue('q').enqueue({}, { uniqueKey: 7 }), /uniqueKey is not a string/);
  for (const kind of ['task', 'workflow']) {
    assert.throws(() => app[kind]('constant', String, { idempotencyKey: 'a' }), /only its first job/);
  }
  assert.throws(() => new Snooze('5m'), /number of seconds/);
  await assert.rejects(app.queue('q').enqueue({}, { maxAttempts: 0 }), EskerError);
  assert.throws(() => app.queue('q').enqueueIn({}, {}), /Driver/);
});

for (const [name, connection] of Object.entries({ own: database, driver: { engine: isPostgres ? 'postgres' : 'sqlite', execute } })) {
  test(`effects commit and roll back with the connection: ${name}`, async () => {
    const transaction = async (end) => {
      await exec('BEGIN');
      const job = await app.queue(name).enqueueIn(connection, { n: 1 }, { tenant: 'a', tenantLimit: 2, attemptsPerStep: true, delay: 0.5 });
      const signalled = [await job.signalIn(connection, 'go'), await job.signalIn(connection, 'go'), await job.sendIn(connection, 'go')];
      assert.deepEqual(signalled, [true, false, true]);
      await app.saveOffsetIn(connection, name, 'c', await app.publishIn(connection, name, [1], { key: 'k' }));
      await app.notifyIn(connection, 'news');
      await exec(end);
      return job.status();
    };
    assert.equal(await transaction('ROLLBACK'), null);
    assert.equal((await transaction('COMMIT')).state, 'pending');
    assert.deepEqual((await app.read(name)).map(({ offset, key, payload }) => [offset, key, payload]), [[1, 'k', [1]]]);
    assert.deepEqual(await app.read(name, { consumer: 'c' }), []);
  });
}

for (const [name, connection] of Object.entries({ own: database, driver: { engine: isPostgres ? 'postgres' : 'sqlite', execute }, protocol: null })) {
  test(`a batch returns its ids in order, and is stored whole or not at all: ${name}`, async () => {
    const queue = app.queue(`batch ${name}`);
    const enqueue = async (...batch) => (connection ? queue.enqueueManyIn(connection, ...batch) : queue.enqueueMany(...batch));
    const [first, ...rest] = await enqueue(['text', 7, undefined], { priority: 1 });
    assert.deepEqual(rest, [first + 1, first + 2]);
    await assert.rejects(enqueue('text'), /an array of payloads/);
    await assert.rejects(enqueue([1, 2], [{}, { maxAttempts: 0 }]), /max_attempts/);
    assert.equal(await queue.job(first + 3).status(), null);
    assert.deepEqual(await enqueue([1, 2], [{ uniqueKey: 'k' }, { uniqueKey: 'k' }]), [first + 3, first + 3]);
    assert.deepEqual(await enqueue([]), []);
  });
}

test('readers and listeners are woken, and a lock has one holder', async () => {
  let wake;
  const woken = new Promise((resolve) => (wake = resolve));
  const [listener, reading] = [await app.listen('news', wake), app.read('later', { wait: 120 })];
  await Promise.all([app.notify('news'), app.publish('later', 7)]);
  assert.deepEqual([await woken, (await reading)[0].payload], [undefined, 7]);
  listener.close();
  const first = await app.withLock('report', async ({ fence }) => {
    await assert.rejects(app.withLock('report', assert.fail, { timeout: 0 }), /is taken/);
    return fence;
  });
  assert.ok((await app.withLock('report', ({ fence }) => fence, { timeout: 0 })) > first);
});

test('a test runs all ready jobs and moves the clock', async () => {
  let runs = 0;
  const slow = app.task('slow', async (_, job) => {
    if (++runs === 1) throw new Snooze(60);
    // A task that swallows the interruption gets no further.
    await job.sleep('rest', 86_400).catch(() => job.step('never', assert.fail));
    await job.report(50);
    return 'rested';
  }, { keepDone: 1e6 });
  const nested = app.task('nested', (_, job) => job.step('outer', () => job.sleep('inner', 1)));
  const jobs = await app.test(url);
  const [job, wrong] = [await slow.enqueue(), await nested.enqueue()];
  for (const [seconds, expected] of [[0, 2], [59, 0], [1, 1], [86_400, 1]]) {
    await jobs.advance(seconds);
    assert.equal(await jobs.runReady(), expected);
  }
  assert.equal(await job.result(), 'rested');
  assert.equal((await job.status()).progress, 50);
  await assert.rejects(wrong.result(), (error) => error instanceof JobFailed && /cannot be nested/.test(error.message));
  await jobs.close();
});

test('a start may be an instant or a zoned time of Temporal', async () => {
  const queue = app.queue('temporal start');
  const instant = Temporal.Instant.fromEpochMilliseconds(5e12);
  for (const runAt of [instant, instant.toZonedDateTimeISO('Asia/Tokyo')]) await queue.enqueue({}, { runAt });
  await assert.rejects(queue.enqueue({}, { runAt: Temporal.PlainDateTime.from('2128-06-11T09:00') }), /runAt|run_at/);

  assert.deepEqual((await queue.jobs('scheduled')).map((job) => job.runAt.getTime()), [5e12, 5e12]);
});

test('a start overrides the other start of its task (CJ-62)', async () => {
  const runAt = new Date(5e12);
  const [delayed, timed] = [app.queue('delayed start', { delay: 60 }), app.queue('timed start', { runAt })];
  await delayed.enqueue({}, { runAt });
  await delayed.enqueue({}, { priority: 1 });
  await timed.enqueue({}, { delay: 30 });

  const [overridden, kept] = await delayed.jobs('scheduled');
  assert.deepEqual([overridden.runAt, kept.runAt - kept.createdAt], [runAt, 60_000]);
  assert.deepEqual((await timed.jobs('scheduled')).map((job) => job.runAt - job.createdAt), [30_000]);
});
