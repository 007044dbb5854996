import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';
import { Fail, Retry, Snooze, StepError } from '../../../node/dist/index.js';
import { DAY, KEPT, committed, connect, errorWithSecrets, gate, outcome, testApp, url } from './support.mjs';

test('WORK-13 a step has its own attempts, and each replay gets its last error', async (context) => {
  const { app, runDays, logged, failures } = await testApp(context);
  const effects = [];
  const caught = [];
  const handle = await app.workflow('pay', async (_, job) => {
    try {
      await job.step('card', ({ attempt, maxAttempts }) => {
        effects.push(`card ${attempt}/${maxAttempts}`);
        throw errorWithSecrets();
      }, { maxAttempts: 2 });
    } catch (error) {
      caught.push(error);
      await job.step('wallet', () => effects.push('wallet'));
    }
    await job.sleep('rest', DAY);
    return (await job.saved('card')) ?? 'unsaved';
  }, { ...KEPT, maxAttempts: 1 }).enqueue();
  await runDays(3);
  assert.equal(await outcome(handle), 'unsaved');
  assert.deepEqual(effects, ['card 1/2', 'card 2/2', 'wallet']);
  const [first, replayed] = caught;
  assert.ok(first instanceof StepError);
  assert.deepEqual([first.step, first.type, first.message, first.cause.name], ['card', 'AxiosError', 'status 401', 'RangeError']);
  assert.match(first.stack, /at errorWithSecrets/);
  assert.equal(inspect(first), inspect(replayed));
  assert.doesNotMatch(inspect([caught, logged], { depth: null }), /SECRET/);
  assert.deepEqual([logged.map(({ level }) => level), failures], [['warn', 'warn'], []]);
});

test('WORK-14 a workflow that forgets to await a step is not done', async (context) => {
  const { app, jobs, failures } = await testApp(context);
  assert.throws(() => app.workflow('swapped', {}, () => undefined), /options come third/);
  await app.workflow('careless', (_, job) => void job.step('mail', () => 1)).enqueue();
  await app.workflow('careful', (_, job) => job.step('mail', () => 1)).enqueue();
  await jobs.runReady();
  assert.deepEqual(failures.map(({ queue, dead }) => [queue, dead]), [['careless', true]]);
  assert.match(failures[0].error.message, /without awaiting the step "mail"/);
});

test('WORK-13 a step obeys its back-off, Retry, Snooze and Fail', async (context) => {
  const { app, jobs } = await testApp(context);
  const errors = [new Error('at once'), new Retry('later', { delay: 500 }), new Snooze(100), new Fail('never')];
  const attempts = [];
  const work = ({ attempt }) => Promise.reject(errors[attempts.push(attempt) - 1]);
  const handle = await app.workflow('obeys', (_, job) => {
    assert.throws(() => job.step('typo', work, { priority: 1 }), /no option priority/);
    assert.throws(() => job.step('typo', work, { failOnCrash: 'yes' }), /failOnCrash is not a boolean/);
    return job.step('try', work, { maxAttempts: 9, backoffBase: 1000 }).catch((error) => error.type);
  }, KEPT).enqueue();
  for (const [seconds, count] of [[0, 1], [400, 1], [1600, 2], [499, 2], [1, 3], [99, 3], [1, 4]]) {
    await jobs.advance(seconds);
    await jobs.runReady();
    assert.equal(attempts.length, count);
  }
  assert.deepEqual([attempts, await outcome(handle)], [[1, 2, 3, 3], 'Fail']);
});

test('WORK-13 an escaping error kills the job once its running steps are saved, and a redrive retries only that step', async (context) => {
  const { app, runDays, failures } = await testApp(context);
  const effects = [];
  const hasThrown = gate();
  const handle = await app.workflow('escapes', async (_, job) => {
    const slow = job.step('slow', () => hasThrown.then(() => sleep(20)).then(() => effects.push('slow')));
    try {
      await Promise.all([slow, job.step('broken', () => (hasThrown.open(), assert.ok(effects.push('broken') > 1)), { maxAttempts: 1 })]);
    } catch (cause) {
      throw new Error('wrapped', { cause });
    }
    return 'repaired';
  }, KEPT).enqueue();
  await runDays(1);
  assert.match((await handle.status()).lastError, /^the step "broken" has failed: Error: wrapped.*Caused by: AssertionError/s);
  assert.deepEqual(failures.map(({ dead }) => dead), [true]);
  execFileSync(process.env.ESKER_PROGRAM, ['--store', url, 'queue', 'redrive', 'escapes', handle.id]);
  await runDays(1);
  assert.deepEqual([await outcome(handle), effects], ['repaired', ['broken', 'slow', 'broken']]);
});

test('CP-23 after a refund, only a forced redrive retries the cause of a `Fail`, but no handled step', async (context) => {
  const { app, jobs, runDays } = await testApp(context);
  const effects = [];
  let isBroken = true;
  const call = (service) => () => effects.push(service) && isBroken && Promise.reject(new Fail(service));
  const task = app.workflow('compensates', async (_, job) => {
    await job.step('card', call('card')).catch(() => undefined);
    try {
      return await job.step('ship', call('ship'));
    } catch (cause) {
      await job.step('refund', () => effects.push('refund'));
      throw new Fail('cannot ship', { cause });
    }
  });
  const handle = await task.enqueue();
  await runDays(1);

  isBroken = false;
  await assert.rejects(handle.redrive(), /refund/);
  assert.deepEqual([await task.redriveAll(), await handle.redrive({ force: true })], [0, true]);
  await jobs.runReady();
  assert.deepEqual([await outcome(handle), effects], [false, ['card', 'ship', 'refund', 'ship']]);
});

test('WORK-13 each step gives a workflow its attempts back', async (context) => {
  const { app, runDays } = await testApp(context);
  const failures = ['first', 'second'];
  const handle = await app.workflow('stumbles', async (_, job) => {
    for (const name of ['first', 'second']) {
      await job.step(name, () => 0);
      if (failures[0] === name) throw new Error(failures.shift());
    }
    return 'finished';
  }, { ...KEPT, maxAttempts: 2 }).enqueue();
  await runDays(3);
  assert.equal(await outcome(handle), 'finished');
});

test('WORK-13 a step whose result is not JSON does not lead into the fallback', async (context) => {
  const { app, jobs } = await testApp(context);
  const handle = await app.workflow('bigint', (_, job) => job.step('card', () => 1n).catch(() => 'wallet'), KEPT).enqueue();
  await jobs.runReady();
  await assert.rejects(handle.result(), /the step "card" is not JSON/);
});

test('WORK-13 a later attempt can save its step in a transaction', async (context) => {
  const { app, runDays } = await testApp(context);
  const database = await connect(context);
  const handle = await app.workflow('books', (_, job) => job.step('book', async ({ attempt }) => {
    assert.equal(attempt, 2);
    await committed(database, () => job.saveIn(database, 'book', 'booked'));
    return 'booked';
  }), KEPT).enqueue();
  await runDays(2);
  assert.equal(await outcome(handle), 'booked');
});

test('WORK-14 suspending runs no catch or finally, and lets middleware finish', async (context) => {
  const { app, jobs, logged } = await testApp(context);
  const events = [];
  app.use((job, next) => next().catch(async (error) => {
    await assert.rejects(job.report('too late'), { name: 'Interrupted' });
    await sleep(20);
    events.push(`middleware ${error.reason} ${job.signal.aborted}`);
  }));
  const handle = await app.workflow('order', async (_, job) => {
    try {
      return await job.wait('approval', DAY);
    } catch {
      events.push('refund');
    } finally {
      events.push('finally');
    }
  }, KEPT).enqueue();
  await jobs.runReady();
  assert.deepEqual(events.splice(0), ['middleware sleep false']);
  await handle.signal('approval', 'yes');
  await jobs.runReady();
  assert.deepEqual([await outcome(handle), events, logged], ['yes', ['finally'], []]);
});

test('WORK-15 a losing step is signalled, and does not run again', async (context) => {
  const { app, runDays, logged } = await testApp(context);
  const events = [];
  const handle = await app.workflow('steps race', async (_, job) => {
    const slow = job.step('slow', ({ signal }) => once(signal, 'abort').then(() => events.push('aborted')));
    const winner = await job.race({ slow, fast: job.step('fast', () => new Date(0)) });
    await job.sleep('rest', DAY);
    return winner;
  }, KEPT).enqueue();
  await runDays(2);
  assert.deepEqual([await outcome(handle), events, logged], [{ name: 'fast', value: new Date(0).toJSON() }, ['aborted'], []]);
});

test('WORK-15 race drops its losers, so a lost receive takes no value', async (context) => {
  const { app, jobs, logged } = await testApp(context);
  const handle = await app.task('inbox', async (_, job) => {
    assert.throws(() => job.race({}), /at least one/);
    assert.throws(() => job.race({ timer: sleep(1) }), /not a call of this job/);
    const note = job.receive('note', DAY);
    const first = await job.race({ note, nudge: job.wait('nudge', DAY) });
    await assert.rejects(async () => await note, /has lost a race/);
    await sleep(5);
    return [first, await job.receive('note', DAY)];
  }, KEPT).enqueue();
  await jobs.runReady();
  await handle.signal('nudge', 1);
  await jobs.runReady();
  await handle.send('note', 'hello');
  await jobs.runReady();
  assert.deepEqual([await outcome(handle), logged], [[{ name: 'nudge', value: 1 }, 'hello'], []]);
});

test('WORK-15 among calls that have ended, the earliest wins', async (context) => {
  const { app, jobs } = await testApp(context);
  const handle = await app.task('late', async (_, job) => {
    const calls = { second: job.wait('second', DAY), first: job.wait('first', DAY) };
    await calls.second;
    return (await job.race(calls)).name;
  }, KEPT).enqueue();
  await handle.signal('first');
  await handle.signal('second');
  await jobs.runReady();
  assert.equal(await outcome(handle), 'first');
});

test('WORK-15 the loser of a bare race allows saveIn, and can be awaited again', async (context) => {
  const { app, jobs, logged } = await testApp(context);
  const database = await connect(context);
  const handle = await app.task('again', async (_, job) => {
    const loser = job.wait('loser', DAY);
    await Promise.race([loser, job.wait('winner', DAY)]);
    if (!(await job.saved('book'))) await sleep(20).then(() => committed(database, () => job.saveIn(database, 'book')));
    return await loser;
  }, KEPT).enqueue();
  await handle.signal('winner');
  await jobs.runReady();
  await handle.signal('loser', 'late');
  await jobs.runReady();
  assert.deepEqual([await outcome(handle), logged], ['late', []]);
});

const activities = { returned: () => 1, called: (job) => job.step('next', assert.fail), threw: assert.fail, wrote: (job) => job.ackIn(null) };
test('WORK-15 a handler that carries on while suspended is reported', async (context) => {
  const { app, jobs, logged, failures } = await testApp(context);
  let io;
  const task = app.task('carries on', async (activity, job) => {
    void (async () => await job.wait('hidden', DAY))().catch(() => undefined);
    await io;
    await activities[activity](job);
  });
  for (const activity of Object.keys(activities)) {
    io = gate();
    await task.enqueue(activity);
    await jobs.runReady();
    io.open();
    await jobs.runReady();
    const [failure, ...others] = failures.splice(0);
    assert.deepEqual([failure.cause, failure.dead, others, logged.pop().level], ['suspended', false, [], 'error']);
    assert.match(failure.error.message, new RegExp(`the handler ${activity}`));
    assert.deepEqual([failure.payload, Object.keys(failure).includes('payload')], [activity, false]);
  }
});

test('CP-15 a run that a redrive covers is not logged, and its error is freed', async (context) => {
  const { app, logged, runDays, jobs } = await testApp(context);
  const thrown = [];
  let isBroken = true;
  const book = () => isBroken && Promise.reject(new Fail('sold out'));
  const handle = await app.workflow('covered', async (_, job) => {
    const outcomes = await Promise.allSettled([job.step('flight', book), job.step('hotel', book)]);
    await job.step('clean up', () => null);
    const error = outcomes.find(({ reason }) => reason)?.reason;
    if (!error) return 'booked';
    thrown.push(new WeakRef(error));
    throw error;
  }, KEPT).enqueue();

  await jobs.runReady();
  isBroken = false;
  logged.length = 0;
  execFileSync(process.env.ESKER_PROGRAM, ['--store', url, 'queue', 'redrive', 'covered', `${handle.id}`, '--force']);
  await runDays(2);
  assert.deepEqual([await outcome(handle), thrown.length, logged], ['booked', 2, []]);

  setFlagsFromString('--expose-gc');
  runInNewContext('gc')();
  assert.equal(thrown[1].deref(), undefined);
});

test('WORK-25 a patch applies to the jobs that have not passed it, and old code does not finish those', async (context) => {
  const { app, runDays } = await testApp(context);

  let hasPatch = false;
  const task = app.workflow('patched', async ({ rests }, job) => {
    const name = hasPatch && (await job.patched('v2')) ? 'pay' : 'charge';
    if (rests || name === 'pay') await job.sleep(`before ${name}`, DAY);
    else await job.saved('receipt');
    return name;
  }, KEPT);
  const old = await task.enqueue({ rests: true });
  await runDays(1);

  hasPatch = true;
  const recent = await task.enqueue({ rests: false });
  await runDays(1);
  hasPatch = false;
  await runDays(1);
  assert.deepEqual([await outcome(old), await outcome(recent)], ['charge', 'pending']);

  hasPatch = true;
  await runDays(1);
  assert.equal(await outcome(recent), 'pay');
});

test('WORK-25 without strict replay, a renamed step runs and leaves a warning', async (context) => {
  const { app, runDays } = await testApp(context);
  let name = 'charge';
  const handle = await app.workflow('lenient', async (_, job) => {
    const result = await job.step(name, () => name);
    await job.sleep('rest', DAY);
    return result;
  }, { ...KEPT, timeout: 8, strictReplay: false }).enqueue();
  await runDays(1);

  // The replay waits for the missing step, but only for a part of the timeout.
  name = 'pay';
  await runDays(2);
  const shown = execFileSync(process.env.ESKER_PROGRAM, ['--store', url, 'queue', 'show', 'lenient', `${handle.id}`, '--json']);
  assert.equal(await outcome(handle), 'pay');
  assert.match(JSON.parse(shown).replay_warnings.join(), /"pay".*"charge"/);
});

test('CP-21 a job inside a patched step survives the removal of its retired patch', async (context) => {
  const { app, runDays } = await testApp(context);
  let isRetiring = true;
  const handle = await app.workflow('retired', async (_, job) => {
    if (isRetiring) assert.equal(await job.retirePatch('v2'), undefined);
    return await job.step('pay', async () => {
      if (isRetiring) throw new Snooze(60);
      return await job.saved('v2 (patch)');
    });
  }, KEPT).enqueue({});
  await runDays(1);

  isRetiring = false;
  await runDays(1);
  assert.equal(await outcome(handle), true);
});
