// When a run lets its job be suspended. The test plays Esker's part, so nothing depends on the speed of the machine.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { PassThrough } from 'node:stream';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { Channel } from '../../../node/dist/channel.js';
import { Observers } from '../../../node/dist/observers.js';
import { Runner } from '../../../node/dist/runner.js';
import { gate } from './support.mjs';

const AT_ONCE = [false];
const AFTER_A_SECOND = [true, false];
const NEVER = [true];

/** The first call is answered, and the others are not. Each handler goes on with I/O that never ends. */
const CASES = [
  [AT_ONCE, async (wait) => [await wait(), await wait()]],
  [AT_ONCE, (wait) => wait().then(wait)],
  [AT_ONCE, async (wait) => [await wait(), await wait().then(String).catch(String).finally(String)]],
  [AT_ONCE, async (wait, job) => [await wait(), await job.race({ a: wait(), b: wait() })]],
  [AT_ONCE, async (wait) => [await Promise.race([wait(), wait()]), await wait()]],
  [AT_ONCE, async (wait) => {
    const calls = [wait(), wait()];
    await Promise.race(calls);
    await calls[1];
  }],
  [NEVER, (wait) => Promise.race([wait(), wait()])],
  [NEVER, (wait) => Promise.any([wait(), wait()])],
  [NEVER, (wait) => Promise.race([wait().then(String), wait().then(String).finally(String)])],
  [NEVER, (wait) => Promise.all([wait().then(assert.fail), wait()]).catch(String)],
  [NEVER, async (wait) => [await wait(), wait()]],
  [AFTER_A_SECOND, (wait) => Promise.all([wait(), wait()])],
  [AFTER_A_SECOND, (wait) => Promise.allSettled([wait(), wait()])],
  [AFTER_A_SECOND, (wait) => Promise.race([1, 2].map(async () => await wait()))],
  [AFTER_A_SECOND, async (wait) => [await wait(), await Promise.race([wait(), gate()])]],
  [AFTER_A_SECOND, async (wait) => [await wait(), await new Promise((resolve) => void wait().then(() => resolve()))]],
];

describe('WORK-15 a job is suspended only if its handler waits', { concurrency: true }, () => {
  for (const [expected, begin] of CASES) {
    test(String(begin), async () => {
      const handler = async (_, job) => [await begin(() => job.wait('signal', 1), job), await gate()];
      const input = new PassThrough();
      const output = new PassThrough();
      new Channel(input, output, new Runner({ tasks: new Map([['queue', { spec: {}, handler }]]), observers: new Observers(console), sentry: () => undefined }));
      input.write('j1 {"job":{"queue":"queue"}}\n');
      await once(output, 'data');
      let sent = '';
      output.on('data', (lines) => (sent += lines));
      input.write('j1 {"answer":{"call":1}}\n');
      await once(output, 'data');
      const awake = () => sent.match(/"seen":1.*/g).map((idle) => idle.includes('awake'));
      // An unexpected message would come after a second.
      await sleep(1100);
      while (awake().length < expected.length) await sleep(10);
      assert.deepEqual(awake(), expected);
    });
  }
});
