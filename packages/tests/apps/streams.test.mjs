// Subscriptions, batches and the other calls for streams in Node. test_streams.py runs this on both engines.
import assert from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import { after, test } from 'node:test';
import { Channel } from '../../node/dist/channel.js';
import { App, EskerError } from '../../node/dist/index.js';
import { require, testApp, url } from './node-runs/support.mjs';

const isPostgres = url.startsWith('postgres');
const app = new App(url);
await app.migrate();
const database = isPostgres ? new (require('pg').Client)(url) : new (require('better-sqlite3'))(url);
const exec = (sql) => (isPostgres ? database.query(sql) : database.exec(sql));
if (isPostgres) await database.connect();
after(() => Promise.all([app.close(), isPostgres ? database.end() : database.close()]));

async function take(subscription, count, field = 'offset') {
  const values = [];
  for await (const event of subscription) if (values.push(event[field]) === count) break;
  return values;
}

test('a subscription starts after the later offset, follows, and continues in a new loop', async () => {
  const offsets = await app.publishMany('follow', Array(600).fill(0));
  await app.saveOffset('follow', 'c', 5);
  assert.deepEqual(await take(app.subscribe('follow', { consumer: 'c', after: 7 }), 1), [8]);

  const events = app.subscribe('follow', { consumer: 'c', after: 4 });
  assert.deepEqual([...(await take(events, 1)), ...(await take(events, 594))], offsets.slice(5));
  assert.deepEqual(await Promise.all([take(events, 1), app.publish('follow', 1)]), [[601], 601]);
  assert.equal(await app.savedOffset('follow', 'c'), 5);
  await assert.rejects(take(app.subscribe(' '), 1), /invalid/);
});

test('WORK-52 a loop asks for a batch only when it has no event left', async (context) => {
  await app.publishMany('lazy', Array(257).fill(0));
  const { mock } = context.mock.method(Channel.prototype, 'post');
  const iterator = app.subscribe('lazy')[Symbol.asyncIterator]();

  for (let taken = 0; taken < 256; taken++) await iterator.next();
  assert.equal(mock.callCount(), 1);
  await iterator.next();
  assert.equal(mock.callCount(), 2);
  await iterator.return();
});

test('a signal or `close` ends a loop, whether it waits or not', async () => {
  await app.publishMany('ends', [1, 2]);
  for (const way of ['signal', 'close']) {
    for (const count of [0, 1, 2]) {
      const controller = new AbortController();
      const events = app.subscribe('ends', { signal: controller.signal });
      const iterator = events[Symbol.asyncIterator]();
      for (let taken = 0; taken < count; taken++) await iterator.next();
      const waiting = count === 1 ? undefined : iterator.next();

      if (way === 'signal') controller.abort();
      else events.close();
      assert.equal((await (waiting ?? iterator.next())).done, true);
      assert.deepEqual([await take(events, 1), getEventListeners(controller.signal, 'abort')], [[], []]);
    }
  }
});

test('a loop fails when its process ends, and the next one has no gap', async () => {
  await app.publish('resumed', 1);
  const events = app.subscribe('resumed');
  const iterator = events[Symbol.asyncIterator]();
  await iterator.next();
  await Promise.all([assert.rejects(iterator.next(), EskerError), app.close()]);
  await app.publish('resumed', 2);
  assert.deepEqual(await take(events, 1), [2]);
});

test("WORK-54 the next loop continues after the last event, and does not read its consumer's offset again", async () => {
  await app.publish('moved', 1);
  const events = app.subscribe('moved', { consumer: 'c' });
  assert.deepEqual(await take(events, 1), [1]);

  await app.publishMany('moved', [2, 3]);
  await app.saveOffset('moved', 'c', 2);
  assert.deepEqual(await take(events, 1), [2]);
});

test('WORK-55 PostgreSQL appends the events only at the commit', async () => {
  await exec('BEGIN');
  await app.publishAtCommitIn(database, 'late', 1);
  await app.publishManyAtCommitIn(database, 'late', [2], { keys: ['k'] });
  if (isPostgres) await app.publish('late', 0);
  await exec('COMMIT');

  const events = (await app.read('late')).map(({ payload, key }) => [payload, key]);
  assert.deepEqual(events, [...(isPostgres ? [[0, null]] : []), [1, null], [2, 'k']]);
});

test('WORK-60 a test runs a consumer inside the middleware', async (context) => {
  const { app, jobs } = await testApp(context);
  const seen = [];
  app.use((job, next) => (seen.push(job.queue), next()));
  app.consumer('tested', 'counter', (batch) => (seen.push([batch.savedOffset, batch.events.length]), batch.save()), { batchSize: 2 });

  await app.publishMany('tested', [1, 2, 3]);
  assert.equal(await jobs.runReady(), 2);
  assert.deepEqual(seen, ['counter@tested', [0, 2], 'counter@tested', [2, 1]]);
  assert.equal(await app.savedOffset('tested', 'counter'), 3);
});

test('WORK-60 a consumer can hold a lock', async (context) => {
  const { app, jobs, failures } = await testApp(context);
  app.consumer('guarded', 'counter', (batch) => app.withLock('stock', String).then(() => batch.save()));

  await app.publish('guarded', 1);
  assert.deepEqual([await jobs.runReady(), failures, await app.savedOffset('guarded', 'counter')], [1, [], 1]);
});

test('WORK-61 a failed batch is logged and reported with its consumer and its first offset', async (context) => {
  const { app, jobs, logged, failures } = await testApp(context);
  const error = new RangeError('on purpose');
  app.consumer('failing', 'counter', () => Promise.reject(error));
  await app.publishMany('failing', [1, 2, 3]);
  await app.saveOffset('failing', 'counter', 1);

  await jobs.runReady();
  const common = { consumer: 'counter', queue: 'counter@failing', jobId: 2, maxAttempts: 0, dead: false, cause: 'handler', error };
  assert.deepEqual(failures, [1, 2].map((attempt) => ({ ...common, attempt })));
  const entry = (events, attempt) => ['warn', `the consumer counter@failing has failed at ${events}, in attempt ${attempt}:`];
  assert.deepEqual(logged.map(({ level, message }) => [level, message]), [entry('events 2 to 3', 1), entry('event 2', 2)]);
});

test('WORK-62 a save by itself fails if the consumer has moved', async (context) => {
  const { app, jobs } = await testApp(context);
  const saves = [];
  app.consumer('sought', 'counter', async (batch) => {
    if (batch.savedOffset === 0) await app.seek('sought', 'counter', 1, { new: true });
    saves.push([batch.savedOffset, await batch.save().then(() => 'saved', (error) => error.name)]);
  });

  await app.publishMany('sought', [1, 2]);
  await jobs.runReady();
  assert.deepEqual(saves, [[0, 'EskerError'], [1, 'saved']]);
});

test('a payload that is not JSON is a buffer', async () => {
  const payloads = [Buffer.from('no JSON\n'), Buffer.from([255]), Buffer.alloc(0)];
  for (const payload of payloads) {
    if (isPostgres) await database.query("SELECT esker.publish_event('odd', $1::bytea)", [payload]);
    else database.prepare("INSERT INTO esker_publish_event (stream, payload) VALUES ('odd', ?)").run(payload);
  }
  await app.publish('odd', null);
  assert.deepEqual(await take(app.subscribe('odd'), 4, 'payload'), [...payloads, null]);
  assert.deepEqual((await app.read('odd')).map(({ payload }) => payload), [...payloads, null]);
});

test('batches and events at commit belong to the transaction', async () => {
  for (const end of ['ROLLBACK', 'COMMIT']) {
    await exec('BEGIN');
    assert.deepEqual(await app.publishManyIn(database, 'batch', []), []);
    assert.deepEqual(await app.publishManyIn(database, 'batch', [{ a: 1 }, undefined], { keys: [undefined, 'k'] }), [1, 2]);
    await app.publishAtCommitIn(database, 'batch', 3, { key: 'l' });
    await app.publishManyAtCommitIn(database, 'batch', new Set(['4']));
    await exec(end);
  }
  assert.deepEqual(await app.publishMany('batch', [5], { keys: ['m'] }), [5]);
  const events = (await app.read('batch')).map(({ payload, key }) => [payload, key]);
  assert.deepEqual(events, [[{ a: 1 }, null], [null, 'k'], [3, 'l'], ['4', null], [5, 'm']]);

  await assert.rejects(app.publishMany('batch', [1], { keys: [] }), /one entry for each/);
  await assert.rejects(app.publishMany('batch', 'text'), TypeError);
});

test('offsets can be read and moved, and events deleted', async () => {
  await app.publishMany('admin', Array(9).fill(0));
  await assert.rejects(app.seek('admin', 'a', 5), /no consumer/);
  for (const wrong of [2, { afer: 2 }, { after: NaN }, { after: '2' }]) assert.throws(() => app.subscribe('admin', wrong), TypeError);
  assert.deepEqual([await app.seek('admin', 'a', 3, { new: true }), await app.rewind('admin', 'a'), await app.skip('admin', 'a', 1)], [0, 3, true]);
  assert.deepEqual([await app.seek('admin', 'a', 5), await app.seek('admin', 'b', 2, { new: true }), await app.savedOffset('admin', 'a')], [1, 0, 5]);
  assert.deepEqual([await app.skip('admin', 'a', 7), await app.deleteConsumer('admin', 'unknown')], [false, false]);
  assert.deepEqual([await app.trimConsumed('admin'), await app.trim('admin', 4)], [2, 2]);
  assert.deepEqual(await take(app.subscribe('admin', { consumer: 'b' }), 2, 'missed'), [2, undefined]);
  assert.deepEqual([await app.deleteConsumer('admin', 'b'), await app.newestOffset('admin'), await app.deleteStream('admin')], [true, 9, 5]);
});
