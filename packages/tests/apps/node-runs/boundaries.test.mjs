// Limits, rarer options and negative cases of an app's calls. test_boundaries.py runs this.

import assert from 'node:assert/strict';
import { DatabaseSync } from 'node:sqlite';
import { test } from 'node:test';

import { App } from '../../../node/dist/index.js';
import { connect, gate, observedApp, testApp, url } from './support.mjs';

const onSqlite = url.startsWith('postgres') ? test.skip : test;
const NO_TRANSACTION = /no open transaction/;

/** An app with a SQLite file of its own. */
function otherApp(context, file) {
  const app = new App(file);
  context.after(() => app.close());
  return app;
}

/** A better-sqlite3 database in the shapes of Prisma, Kysely, Knex and Drizzle: their clients, or else their transactions. */
function shapesOf(database, isTransaction) {
  const execute = async (sql, values) => {
    const statement = database.prepare(sql);
    if (statement.reader) return statement.all(...values);
    statement.run(...values);
    return [];
  };
  const all = (query) => {
    const { sql, params } = query.getSQL().toQuery();
    return execute(sql, params);
  };
  const unused = assert.fail;
  return [
    { $queryRawUnsafe: (sql, ...values) => execute(sql, values), ...(!isTransaction && { $connect: unused, $transaction: unused }) },
    { isTransaction, executeQuery: async ({ sql, parameters }) => ({ rows: await execute(sql, parameters) }), transaction: unused },
    { isTransaction, queryBuilder: unused, raw: execute, transaction: unused },
    { resultKind: 'async', selectDistinct: unused, all, transaction: unused, ...(isTransaction && { rollback: unused }) },
  ];
}

onSqlite('WORK-65 the client of an ORM cannot save, and its transaction can', async (context) => {
  const { app } = observedApp(context);
  const database = await connect(context);
  await app.publishMany('orms', [1, 2, 3, 4]);

  for (const client of shapesOf(database, false)) await assert.rejects(app.saveOffsetIn(client, 'orms', 'reader', 1), NO_TRANSACTION);

  database.exec('BEGIN IMMEDIATE');
  for (const [index, transaction] of shapesOf(database, true).entries()) await app.saveOffsetIn(transaction, 'orms', 'reader', index + 1);
  database.exec('COMMIT');
  assert.equal(await app.savedOffset('orms', 'reader'), 4);
});

onSqlite('WORK-65 node:sqlite saves only in a transaction', async (context) => {
  const app = otherApp(context, 'built-in.db');
  await app.publish('s', 1);
  const database = new DatabaseSync('built-in.db', { timeout: 60_000 });

  assert.throws(() => app.saveOffsetIn(database, 's', 'reader', 1), NO_TRANSACTION);
  database.exec('BEGIN IMMEDIATE');
  app.saveOffsetIn(database, 's', 'reader', 1);
  database.exec('COMMIT');
  database.close();
  assert.equal(await app.savedOffset('s', 'reader'), 1);
});

onSqlite('WORK-66 an option is refused only if it is wrong or does not apply', async (context) => {
  const { app } = observedApp(context);
  const queue = app.queue('options');
  const keyed = app.queue('keyed', { uniqueKey: 'k' });

  for (const [options, error] of [
    [{ dealy: 1 }, /no option dealy/],
    [{ timeout: 1 }, /no option timeout/],
    [{ uniqueKey: 7 }, /uniqueKey is not a string/],
    [{ idempotencyKey: 7 }, /idempotencyKey is not a string/],
    [{ attemptsPerStep: 1 }, /attemptsPerStep is not a boolean/],
    [{ priority: '1' }, /priority is not a number/],
    [{ expiresAfter: NaN }, /expiresAfter is not a number/],
    [{ runAt: 1e11 }, /not milliseconds/],
    [{ delay: 1e14 - 1 }, /not milliseconds/],
  ]) {
    await assert.rejects(queue.enqueue({}, options), error);
  }
  await assert.rejects(queue.enqueue({ value: Symbol() }), /JSON would lose a symbol/);
  await assert.rejects(keyed.enqueueMany([1, 2], [{}, {}]), /only one would remain/);
  assert.throws(() => app.task('unscheduled', String, { latestOnly: true }), /but no schedule/);

  await queue.enqueue({}, { runAt: 1e11 - 1 });
  await queue.enqueue({}, { delay: 1e14 });
  await keyed.enqueueMany([1], { onRepeat: 'replace' });
  await app.task('declares', String, { onRepeat: 'replace' }).enqueue({}, { priority: 1 });
  assert.deepEqual([(await queue.jobs('scheduled')).length, (await keyed.jobs('ready')).length], [2, 1]);
});

onSqlite('WORK-67 a block may take that name in another store, with a signal, or after its end', async (context) => {
  const { app } = observedApp(context);
  const other = otherApp(context, 'locks.db');
  const take = (options) => app.withLock('own', ({ fence }) => fence, options);
  const hasEnded = gate();

  const [withSignal, afterEnd] = await app.withLock('own', async () => {
    await other.withLock('own', String);
    return [take({ signal: new AbortController().signal }), hasEnded.then(() => take())];
  });
  assert.equal(await withSignal, 2);
  hasEnded.open();
  assert.equal(await afterEnd, 3);
});

onSqlite('WORK-70 a task may wait behind a job that has its id in another store', async (context) => {
  const { app } = observedApp(context);
  const jobs = await app.test();
  const queue = otherApp(context, 'behind.db').queue('outer', { serialKey: 'user 7' });
  const holder = await queue.enqueue({});
  const behind = await queue.enqueue({});

  const job = await app.task('outer', () => behind.result({ signal: AbortSignal.abort() }).catch(({ name }) => name)).enqueue({});
  await jobs.runReady();
  assert.deepEqual([job.id, await job.result()], [holder.id, 'AbortError']);
  await jobs.close();
});

onSqlite('WORK-71 each filter needs a value, and the name of both a task and an outbox selects the task', async (context) => {
  const { app } = observedApp(context);
  for (const missing of [undefined, null]) {
    for (const filter of ['tenant', 'key', 'task', 'state']) await assert.rejects(app.jobs({ [filter]: missing }), /has no value/);
    for (const filter of ['prefix', 'task']) await assert.rejects(app.schedules({ [filter]: missing }), /has no value/);
  }

  const job = await app.task('mail', String).enqueue({});
  await app.outbox('mail', String).enqueue({});
  assert.deepEqual((await app.jobs({ task: 'mail', state: 'ready' })).jobs.map(({ id }) => id), [job.id]);
});

test('WORK-72 a cancellation in SQL needs the right queue, and includes the children unless it keeps them', async (context) => {
  const { app, jobs } = await testApp(context);
  const database = await connect(context);
  const child = app.queue('unserved child');
  const parent = app.task('parent', (_, job) => job.spawn('parts', child, [{}]).then(() => job.join('parts')));

  for (const [options, left] of [[undefined, 0], [{ children: false }, 1]]) {
    const handle = await parent.enqueue();
    await jobs.runReady();
    assert.deepEqual([await child.job(handle.id).cancelIn(database), await handle.cancelIn(database, options)], [false, true]);
    assert.equal((await child.jobs('ready')).length, left);
  }
});

onSqlite('WORK-74 a schedule stores a given option with its key, a limit with its tenant, and the options of `app.queue`', async (context) => {
  const old = await testApp(context);
  const runs = {};
  const record = (_, job) => void (runs[job.queue] = [job.uniqueKey, job.serialKey, job.tenant, job.maxAttempts]);
  const declare = (app, name, key) => app.task(name, record, { uniqueKey: key, serialKey: key, tenant: key, tenantLimit: 1 });

  const given = { onRepeat: 'replace', serialLimit: 2, tenantLimit: 3 };
  for (const [option, value] of Object.entries(given)) await declare(old.app, option, 'old').schedule(option, '@every 1m', {}, { [option]: value });
  await old.app.queue('foreign', { maxAttempts: 8 }).schedule('foreign', '@every 1m', {});

  const { app, jobs } = await testApp(context);
  for (const name of [...Object.keys(given), 'foreign']) declare(app, name, 'new');
  await jobs.advance(61);
  await jobs.runReady();
  assert.deepEqual(runs, {
    onRepeat: ['old', 'new', 'new', 3],
    serialLimit: ['new', 'old', 'new', 3],
    tenantLimit: ['new', 'new', 'old', 3],
    foreign: ['new', 'new', 'new', 8],
  });
});
