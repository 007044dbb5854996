// The Node app of test_runtimes.py, which describes its tasks. `KINDS` lists the kinds of its queues.
import { appendFileSync, existsSync as exists } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { App, Fail } from '../../node/dist/index.js';

const app = new App(process.env.DATABASE_URL);

function log(event, name) {
  appendFileSync('log', `${event} ${name} ${process.pid}\n`);
}

async function until(condition) {
  while (!condition()) await sleep(20);
}

async function perform(job, name, action) {
  const followsCrash = exists('crash');
  log('begin', name);
  if (action === 'hold') {
    await (followsCrash ? sleep(200) : until(() => exists('go')));
  } else if (action === 'outlast_stop') {
    await until(() => job.stopping.aborted);
    log('stopping', name);
    await until(() => exists('go'));
  } else if (action === 'kill_process') {
    await until(() => exists('crash'));
    process.kill(process.pid, 'SIGKILL');
  } else if (action === 'kill_worker') {
    await until(() => exists('crash'));
    log('out_of_memory', name);
    await until(() => false);
  } else if (['fail', 'fail_later'].includes(action) && !exists('repaired')) {
    await until(() => action === 'fail' || exists('go'));
    throw new Fail(`${name} is broken`);
  }
  log('end', name);
  return name;
}

async function saga({ name, action, fail_on_crash: failOnCrash }, job) {
  try {
    return await job.step('work', () => perform(job, name, action), { failOnCrash });
  } catch (error) {
    await job.step('compensate', () => log('compensate', name));
    return error.type;
  }
}

async function parallel({ combinator }, job) {
  const step = (name, action) => job.step(name, () => perform(job, `${combinator}/${name}`, action));
  const paying = step('card', 'fail').catch(() => step('wallet', 'return'));
  const parts = [0, 1, 2, 3, 4].map((number) => step(`part${number}`, 'fail_later'));
  try {
    const outcomes = await Promise[combinator]([paying, ...parts]);
    const failure = outcomes.find(({ status }) => status === 'rejected');
    if (failure) throw failure.reason;
  } finally {
    await step('cleanup', 'return');
  }
}

app.onError(({ jobId }) => log('failed', jobId));
for (const kind of process.env.KINDS.split(' ')) {
  const options = { blocking: kind === 'blocking' };
  app.task(`${kind}_task`, ({ name, action }, job) => perform(job, name, action), options);
  app.workflow(`${kind}_saga`, saga, options);
  app.workflow(`${kind}_parallel`, parallel, options);
}

const flags = parseArgs({ options: { start: { type: 'boolean' }, processes: { type: 'string' } } }).values;
if (flags.start) {
  const starting = app.start({ grace: 1000 });
  process.on('SIGTERM', async () => (await starting).stop());
} else {
  await app.work({ grace: 1000, processes: flags.processes });
}
