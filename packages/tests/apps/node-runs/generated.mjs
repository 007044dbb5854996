// Workflows generated from a seed. `expect COUNT` prints what undisturbed runs do, and `work` runs them with suspensions, retries and kills.
// Replay is strict, so a job dies if a change is reported. A job's `change` is in effect while the file `deployed` exists.
import { appendFileSync, existsSync, writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { App, Fail, Retry } from '../../../node/dist/index.js';
import { DAY, KEPT, url } from './support.mjs';

const LEAVES = ['step', 'step', 'step', 'io', 'sleep', 'race', 'bareRace', 'stepRace', 'lockedStep'];
const BRANCHES = ['try', 'try', 'loop', 'sequence', 'parallel'];

function generate(seed) {
  let state = seed;
  const pick = (count) => {
    state = (Math.imul(state ^ (state >>> 15), 0x2c1b3c6d) + 0x9e3779b9) >>> 0;
    return (state >>> 8) % count;
  };
  // Each pause takes up to a second.
  let pausesLeft = 2;
  const node = (depth) => {
    if (depth > 0 && pick(4) > 0) return { kind: BRANCHES[pick(BRANCHES.length)], first: node(depth - 1), second: node(depth - 1) };
    return { kind: LEAVES[pick(LEAVES.length)], failures: pick(3), isPermanent: pick(4) === 0, milliseconds: pick(20), pause: Number(pick(3) === 0 && pausesLeft-- > 0) };
  };
  return [node(3), node(2), node(2)].map((first) => ({ kind: 'try', first, second: { kind: 'step', failures: 0 } }));
}

async function interpret(node, path, world) {
  const { job } = world;
  const inner = (child, name) => interpret(child, `${path}.${name}`, world);
  const step = (name = world.change === `rename ${path}` ? 'new' : path) => job.step(name, async ({ attempt }) => {
    world.effect(`step ${path} ${attempt}`);
    await world.io(node.milliseconds);
    if (attempt > node.failures) return `${path} after ${attempt}`;
    throw node.isPermanent ? new Fail(path) : new Retry(path, { delay: node.pause });
  }, { maxAttempts: 2 });
  if (world.change === `insert ${path}`) await step('new');
  switch (node.kind) {
    case 'step':
      return step();
    case 'lockedStep':
      return world.withLock(path, () => step());
    case 'io':
      return world.io(node.milliseconds);
    case 'sleep':
      return job.sleep(path, node.pause);
    case 'stepRace':
      return job.race({ never: job.wait(`${path} never`, DAY), step: step() });
    case 'race':
    case 'bareRace': {
      await job.step(`${path} ask`, () => world.signal(path, node.pause));
      const calls = { never: job.wait(`${path} never`, DAY), answer: job.wait(path, DAY) };
      const winner = await (node.kind === 'race' ? job.race(calls) : Promise.race(Object.values(calls)));
      await world.io(node.milliseconds);
      return winner;
    }
    case 'try':
      try {
        return await inner(node.first, 'try');
      } catch (error) {
        world.effect(`catch ${path} ${error.message}`);
        return [error.message, await inner(node.second, 'catch')];
      }
    case 'loop': {
      const values = [];
      for (const round of [1, 2]) values.push(await inner(node.first, round));
      return values;
    }
    case 'sequence':
      return [await inner(node.first, 'a'), await inner(node.second, 'b')];
    case 'parallel':
      return (await Promise.allSettled([inner(node.first, 'a'), inner(node.second, 'b')])).map(({ value, reason }) => value ?? reason?.message);
  }
}

async function runProgram(seed, world) {
  const values = [];
  for (const [index, node] of generate(seed).entries()) {
    values.push(await interpret(node, `${seed}.${index}`, world));
    world.mayFail(index);
  }
  await world.finish?.();
  return values;
}

/** Runs a program once from top to bottom, without Esker. */
async function runUndisturbed(seed) {
  const effects = [];
  const nothing = () => undefined;
  const job = {
    step: (_, work) => Promise.resolve(work({ attempt: 1 })).catch((error) => (error instanceof Fail ? Promise.reject(error) : work({ attempt: 2 }))),
    sleep: nothing,
    wait: (name) => new Promise((resolve) => name.endsWith('never') || resolve(name)),
    race: (calls) => Promise.race(Object.entries(calls).map(async ([name, call]) => ({ name, value: await call }))),
  };
  const world = { job, effect: (line) => effects.push(line), io: nothing, signal: nothing, mayFail: nothing, withLock: (_, work) => work() };
  return { result: await runProgram(seed, world), effects };
}

function isFirstTime(name) {
  if (existsSync(name)) return false;
  writeFileSync(name, '');
  return true;
}

const app = new App(url, { logger: { warn: String, error: console.error } });
const signal = app.task('signal', ({ id, name }) => generated.job(id).signal(name, name), { maxAttempts: 1000, backoffBase: 1 });
let effectsUntilKill = Number(process.env.EFFECTS_PER_PROCESS);
const generated = app.workflow('generated', ({ seed, change }, job) => runProgram(seed, {
  job,
  change: existsSync('deployed') ? change : undefined,
  // A job with a change first dies of a step, beside a slow branch and with a compensation.
  async finish() {
    if (!change) return;
    await Promise.all([
      sleep(2500).then(() => job.step('pack', () => true)),
      job.step('ship', async () => {
        while ((await job.saved('pack')) === undefined) await sleep(100);
        if (isFirstTime(`died ${seed}`)) throw new Fail('fatal');
      }),
    ]).catch(async (error) => {
      await job.step('refund', () => true);
      throw error;
    });
    await job.step('mail', () => true);
  },
  effect(line) {
    appendFileSync('log', `${line}\n`);
    if (!line.startsWith('step') || --effectsUntilKill !== 0) return;
    appendFileSync('kills', 'kill\n');
    process.kill(process.pid, 'SIGKILL');
  },
  io: (milliseconds) => sleep(milliseconds),
  signal: (name, delay) => signal.enqueue({ id: job.id, name }, { delay }),
  withLock: (name, work) => app.withLock(name, work),
  mayFail(index) {
    if (index === seed % 3 && isFirstTime(`failed ${seed}`)) throw new Retry('a disturbance', { delay: 0 });
  },
}), KEPT);

const [command, count] = process.argv.slice(2);
if (command === 'work') await app.work();
else console.log(JSON.stringify(await Promise.all(Array.from({ length: Number(count) }, (_, seed) => runUndisturbed(seed)))));
