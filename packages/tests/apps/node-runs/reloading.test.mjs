// A server that evaluates the app's modules and the package again, as `next dev` does.
import assert from 'node:assert/strict';
import childProcess from 'node:child_process';
import { test } from 'node:test';
import { KEPT, gate, require, url } from './support.mjs';

const NEXT_DEV = { NEXT_RUNTIME: 'nodejs', NODE_ENV: 'development' };
const NEXT_START = { NEXT_RUNTIME: 'nodejs', NODE_ENV: 'production' };
const STANDALONE = { __NEXT_PRIVATE_STANDALONE_CONFIG: '{}', NODE_ENV: 'production' };
const PLAIN = { NEXT_RUNTIME: '', __NEXT_PRIVATE_STANDALONE_CONFIG: '', NODE_ENV: 'development' };

function loadCopy(variables) {
  Object.assign(process.env, PLAIN, variables);
  for (const file of Object.keys(require.cache)) delete require.cache[file];
  return require('./dist/index.js');
}

function newApp(context, variables, { store = url, ...options } = {}) {
  const { App } = loadCopy(variables);
  const app = new App(store, options);
  context.after(() => app.close());
  return app;
}

for (const [name, variables, hotReload, processes, replacesTasks] of [
  ['next dev', NEXT_DEV, undefined, 1, true],
  ['next start', NEXT_START, undefined, 2, true],
  ['standalone output', STANDALONE, undefined, 2, true],
  ['plain Node', PLAIN, undefined, 2, false],
  ['hotReload', PLAIN, true, 1, true],
  ['next dev without hotReload', NEXT_DEV, false, 2, false],
]) {
  test(name, async (context) => {
    const { mock } = context.mock.method(childProcess, 'spawn');
    const app = newApp(context, variables, { hotReload });
    const define = () => app.task('mail', String);
    const mail = define();
    assert.throws(define, /two tasks have the name mail/);
    app.consumer('orders', 'sales', String);
    assert.throws(() => app.consumer('orders', 'sales', String), /two tasks have the name sales@orders/);

    await mail.enqueue();
    await newApp(context, variables, { hotReload }).queue('mail').enqueue();
    assert.equal(mock.callCount(), processes);
    if (replacesTasks) define();
    else assert.throws(define, /two tasks have the name mail/);
  });
}

test('a worker runs the newest code, and replaces only its earlier version', async (context) => {
  const start = async (name, result) => {
    const app = newApp(context, NEXT_DEV);
    const task = app.task(name, () => result, KEPT);
    const worker = await app.start();
    context.after(() => worker.stop());
    return { app, worker, run: async () => (await task.enqueue()).result() };
  };
  const unrelated = await start('unrelated', 0);
  const first = await start('edited', 1);
  const second = await start('edited', 2);
  await first.worker.stopped;
  assert.deepEqual([await unrelated.run(), await second.run()], [0, 2]);

  const { Fail } = loadCopy(NEXT_DEV);
  const failure = gate();
  second.app.onError(failure.open);
  await second.app.task('edited', () => Promise.reject(new Fail('from another copy'))).enqueue();
  assert.equal((await failure).dead, true);
});

test('a reload stops each worker with the same store, app and selection that has one of its tasks', async (context) => {
  const stopped = [];
  const start = async (label, tasks, appOptions, startOptions) => {
    const app = newApp(context, PLAIN, { hotReload: true, ...appOptions });
    for (const name of tasks) app.task(name, String);
    const worker = await app.start(startOptions);
    const { stop } = worker;
    context.after(stop);
    worker.stop = () => stop().then(() => stopped.push(label));
  };
  await start('first', ['a']);
  await start('second', ['b', 'removed']);

  await start('another store', ['a'], { store: 'another.db' });
  await start('another app', ['a'], { name: 'another' });
  await start('a selection', ['a'], {}, { queues: ['a'] });
  await start('an exclusion', ['a', 'c'], {}, { excludeQueues: ['c'] });
  await start('no reloading', ['a'], { hotReload: false });
  assert.deepEqual(stopped, []);

  await start('merged', ['added', 'a', 'b']);
  assert.deepEqual(stopped.splice(0).sort(), ['first', 'second']);
  await start('edited', ['a']);
  assert.deepEqual(stopped, ['merged']);
});

test('the apps of another store, and tests, do not share the process', async (context) => {
  const app = newApp(context, NEXT_DEV);
  await app.publish('orders', 1);
  assert.equal(await newApp(context, NEXT_DEV, { store: 'empty.db' }).newestOffset('orders'), 0);

  // The shared process has no manual clock.
  await newApp(context, NEXT_DEV).test();
});

test('errors keep their classes across copies', () => {
  const first = loadCopy(PLAIN);
  const second = loadCopy(PLAIN);
  const names = ['JobFailed', 'Fail', 'Retry', 'Snooze', 'Interrupted', 'StepError'];
  for (const name of names) {
    const error = Object.create(first[name].prototype);
    assert.deepEqual(names.filter((other) => error instanceof second[other]), [name]);
  }

  class Declined extends first.Fail {}
  assert.ok(new first.JobFailed() instanceof second.EskerError);
  assert.ok(new Declined() instanceof second.Fail && new Declined() instanceof Declined);
  assert.ok(!(new first.Fail() instanceof Declined));
  for (const other of [new first.EskerError(), null, 'text']) assert.ok(!(other instanceof second.JobFailed));
});
