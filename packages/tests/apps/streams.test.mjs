// Subscriptions, batches and the other calls for streams in Node. test_streams.py runs this on both engines.
import assert from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import { after, test } from 'node:test';
import { App, EskerError } from '../../node/dist/index.js';
import { require, url } from './node-runs/support.mjs';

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
  await assert.rejects(take(app.subscribe(' '), 1), /invalid/);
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
  assert.deepEqual([await app.trimConsumed('admin'), await app.trim('admin', 4)], [2, 2]);
  assert.deepEqual(await take(app.subscribe('admin', { consumer: 'b' }), 2, 'missed'), [2, undefined]);
  assert.deepEqual([await app.deleteConsumer('admin', 'b'), await app.newestOffset('admin'), await app.deleteStream('admin')], [true, 9, 5]);
});
