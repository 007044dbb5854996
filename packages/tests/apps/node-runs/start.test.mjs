import assert from 'node:assert/strict';
import { once } from 'node:events';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { App } from '../../../node/dist/index.js';
import { DAY, KEPT, gate, observedApp } from './support.mjs';

async function start(context, app, options) {
  const worker = await app.start({ grace: 0, ...options });
  context.after(worker.stop);
  return worker;
}

test('WORK-23 a worker runs in this process, lets jobs finish at its stop, and leaves listeners alone', async (context) => {
  const { app } = observedApp(context);
  const listeners = () => process.eventNames().map((name) => [name, process.listenerCount(name)]);
  const before = listeners();
  const woken = gate();
  await app.listen('news', woken.open);
  const running = gate();
  const handle = await app.task('here', async (_, job) => {
    running.open();
    await once(job.stopping, 'abort');
    return process.pid;
  }, KEPT).enqueue();
  const worker = await start(context, app, { grace: 100 });
  await running;
  assert.deepEqual(listeners(), before);
  await Promise.all([worker.stop(), worker.stop()]);
  await app.notify('news');
  assert.deepEqual([(await handle.status()).result, await woken], [process.pid, undefined]);
});

describe('workers side by side', { concurrency: true }, () => {
  test('WORK-23 a worker that cannot start says why', async (context) => {
    const { app } = observedApp(context);
    await assert.rejects(app.start(), /no tasks/);
    app.task('heavy', String, { blocking: true });
    app.task('light', String, { schedule: 'whenever' });
    await assert.rejects(app.start(), /heavy/);
    await assert.rejects(app.start({ queues: ['typo'] }), /typo/);
    await assert.rejects(start(context, app, { excludeQueues: ['heavy'] }), /whenever/);
  });

  test('WORK-19 the error of a failed connection has the reason', async () => {
    const app = new App('missing/app.db');
    const task = app.task('any', String);
    for (const call of [() => task.enqueue(), () => task.enqueue(), () => app.start(), () => app.work(), () => app.migrate(), () => app.test('missing/app.db')]) {
      await assert.rejects(call, /missing does not exist/);
    }
  });

  test('WORK-14 a stop runs no catch in a workflow, and costs no attempt', async (context) => {
    const { app } = observedApp(context);
    const running = gate();
    const ended = gate();
    const refund = context.mock.fn();
    app.use((_, next) => next().catch(ended.open));
    const handle = await app.workflow('stopped', (_, job) => job.step('slow', ({ signal }) => {
      running.open();
      return sleep(1e6, null, { signal });
    }).catch(refund)).enqueue();
    const worker = await start(context, app);
    await running;
    await worker.stop();
    assert.deepEqual([(await ended).reason, refund.mock.callCount(), (await handle.status()).attempts], ['ended', 0, 0]);
  });

  for (const kind of ['task', 'workflow']) {
    test(`WORK-17 a timeout signals the run and refuses its calls, and the slot stays taken: ${kind}`, async (context) => {
      const { app, failed } = observedApp(context);
      const events = [];
      const queued = gate();
      const next = app.task(`next ${kind}`, () => events.push('next'), KEPT);
      await app[kind](`late ${kind}`, async (_, job) => {
        await once(job.signal, 'abort');
        queued.open(await next.enqueue());
        await sleep(300);
        assert.throws(() => job.ackIn(null), { reason: 'timeout' });
        events.push(job.signal.reason.reason);
        await job.step('refused', () => events.push('step'));
      }, { timeout: 0.05, maxAttempts: 1 }).enqueue();
      await start(context, app, { capacity: 1 });
      await (await queued).result();
      assert.deepEqual([events, (await failed).cause], [['timeout', 'next'], 'timeout']);
    });

    test(`WORK-15 long I/O can follow a bare race: ${kind}`, async (context) => {
      const { app, failed } = observedApp(context);
      const done = gate();
      const handle = await app[kind](`bare ${kind}`, async (_, job) => {
        const answer = await Promise.race([job.wait('approve', DAY), job.wait('reject', DAY)]);
        await sleep(1300);
        done.open(await job.step('ship', () => answer));
      }).enqueue();
      await handle.signal('reject', 'no');
      await start(context, app);
      assert.equal(await Promise.race([done, failed]), 'no');
    });
  }
});
