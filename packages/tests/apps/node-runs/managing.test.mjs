// An app finds, lists, pauses, redrives and schedules its own jobs. test_managing.py runs this.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { inspect } from 'node:util';
import { App, Fail } from '../../../node/dist/index.js';
import { KEPT, connect, testApp, url } from './support.mjs';

test('WORK-26: a repeat has the result of the first job, until its key has expired', async (context) => {
  const { app, jobs } = await testApp(context);
  const charge = app.task('charge', (amount) => amount, KEPT);
  const options = { idempotencyKey: 'order 7', idempotencyTtl: 600 };
  await charge.enqueue(1, options);
  await jobs.runReady();

  await jobs.advance(599);
  const repeat = await charge.enqueue(2, options);
  assert.deepEqual([repeat.isRepeat, (await repeat.status()).result], [true, 1]);
  await jobs.advance(1);
  assert.equal((await charge.enqueue(3, options)).isRepeat, false);
});

test('WORK-39: a handle says whether its enqueue was a repeat, and a key finds its job', async (context) => {
  const { app } = await testApp(context);
  const queue = app.queue('keyed');
  const connection = await connect(context);
  const ways = { direct: (options) => queue.enqueue({}, options), sql: (options) => queue.enqueueIn(connection, {}, options) };

  for (const [way, enqueue] of Object.entries(ways)) {
    for (const key of ['uniqueKey', 'idempotencyKey']) {
      const jobs = [];
      for (const options of [{ [key]: way }, { [key]: way }, { [key]: `other ${way}` }, {}]) jobs.push(await enqueue(options));
      assert.deepEqual(jobs.map(({ isRepeat }) => isRepeat), [false, true, false, false]);
      assert.deepEqual([jobs[1].id, (await queue.find({ [key]: way })).id], [jobs[0].id, jobs[0].id]);
      assert.equal(await queue.find({ [key]: 'unknown' }), null);
    }
  }
  const withOwnKey = app.queue('keyed', { uniqueKey: 'direct' });
  assert.deepEqual([(await withOwnKey.enqueue({})).isRepeat, (await withOwnKey.enqueueIn(connection, {})).isRepeat], [true, true]);

  await assert.rejects(queue.find({}), /either/);
  await assert.rejects(queue.find('key'), /uniqueKey/);
});

test('WORK-40: jobs are listed by state in pages, paused and redriven', async (context) => {
  const { app, jobs } = await testApp(context);
  const fail = app.task('fail', () => Promise.reject(new Fail('no')));
  const ids = await fail.enqueueMany([0, 1, 2]);
  const later = await fail.enqueue(3, { delay: Number.MAX_SAFE_INTEGER });

  const pages = await Promise.all([0, ids[1], ids[2]].map((after) => fail.jobs('ready', { after, limit: 2 })));
  assert.deepEqual(pages.map((page) => page.map(({ payload }) => payload)), [[0, 1], [2], []]);
  const [scheduled] = await fail.jobs('scheduled');
  assert.ok(scheduled.id === later.id && scheduled.runAt > scheduled.createdAt);

  await fail.pause();
  assert.equal(await jobs.runReady(), 0);
  await fail.resume();
  assert.equal(await jobs.runReady(), 3);
  assert.deepEqual((await fail.jobs('dead')).map(({ attempts, lastError }) => [attempts, lastError]), Array(3).fill([1, 'no']));
  assert.deepEqual([await fail.job(ids[0]).redrive(), await later.redrive(), await fail.redriveAll()], [true, false, 2]);
  for (const limit of [0, 1001]) await assert.rejects(fail.jobs('ready', { limit }), /from 1 to 1000/);

  const many = app.queue('many');
  await many.enqueueMany(Array(101).fill(0));
  const lengths = await Promise.all([undefined, 1, 1000].map(async (limit) => (await many.jobs('ready', { limit })).length));
  assert.deepEqual(lengths, [100, 1, 101]);
});

test('CD-08: a schedule from run time outlives the declarations of its app', async (context) => {
  const { app, jobs } = await testApp(context);
  const runs = [];
  app.task('declared', () => undefined, { schedule: '@daily' });
  const digest = app.task('digest', (user, job) => void runs.push(`${user} ${job.maxAttempts}`));

  assert.ok((await digest.schedule('for ada', '@every 1m', 'ada')) > Date.now() - 60_000);
  await digest.schedule('for bob', '@every 1m', 'bob', { latestOnly: true, maxAttempts: 7 });
  await jobs.runReady();
  assert.deepEqual(await app.removeUndeclared(), []);
  await jobs.advance(120);
  await jobs.runReady();
  assert.deepEqual(runs.sort(), ['ada 3', 'ada 3', 'bob 7']);

  assert.deepEqual([await app.unschedule('for ada'), await app.unschedule('for ada')], [true, false]);
  await assert.rejects(digest.schedule('declared', '@daily', 'ada'), /declares a schedule/);
});

test('WORK-42: hooks and `status` have the payload, and the log does not', async (context) => {
  const logged = [];
  const log = (...entry) => logged.push(entry);
  const app = new App(process.env.DATABASE_URL, { logger: { transports: [], warn: log, error: log } });
  context.after(() => app.close());
  const failures = [];
  app.onError((failure) => failures.push(failure));
  const pay = app.task('pay', () => Promise.reject(new Fail('no')), KEPT);

  const jobs = await app.test(url);
  const job = await pay.enqueue({ card: 'SECRET' });
  await jobs.runReady();
  assert.deepEqual([...failures, await job.status()].map(({ payload }) => payload), Array(2).fill({ card: 'SECRET' }));
  assert.ok(logged.length === 1 && !JSON.stringify([logged, await job.status()]).includes('SECRET'));
  assert.doesNotMatch(inspect([failures, await job.status()], { depth: null }), /SECRET/);
});

test('WORK-42: a payload that is not JSON is null', async (context) => {
  const { app, jobs, failures } = await testApp(context);
  const task = app.task('malformed', assert.fail);
  const id = execFileSync(process.env.ESKER_PROGRAM, ['--store', url, 'queue', 'enqueue', 'malformed', '{']);
  await jobs.advance(3600);
  await jobs.runReady();

  const seen = [...failures, await task.job(Number(id)).status(), ...(await task.jobs('dead'))];
  assert.deepEqual(seen.map(({ payload }) => payload), [null, null, null]);
});
