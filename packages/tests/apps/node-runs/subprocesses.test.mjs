// The order of the signals at a timeout, on an invented table of processes. test_watching.py has the same for Python.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { KILL_STARTED_SINCE } from '../../../node/dist/subprocesses.js';

const ME = 100;
const RECENT = 6000;
const TABLE = {
  11: { parent: 12, group: 13, startTick: RECENT },
  12: { parent: 13, group: ME, startTick: RECENT },
  // This child has its own session, and the next process is an orphan.
  13: { parent: ME, group: 13, startTick: RECENT },
  14: { parent: 1, group: ME, startTick: RECENT },
  // These are older than the run, or not the task's.
  15: { parent: ME, group: ME, startTick: 5000 },
  16: { parent: 1, group: 16, startTick: RECENT },
  [ME]: { parent: 1, group: ME, startTick: RECENT },
};

function stat(path) {
  const id = path.split('/')[2];
  const { parent, group, startTick } = TABLE[id];
  return `${id} (a name) S ${parent} ${group} ${'0 '.repeat(16)}${startTick} 0`;
}

test('WORK-45 each generation is stopped before the next, and all before any is killed', () => {
  const signals = [];
  const modules = { existsSync: () => true, readdirSync: () => Object.keys(TABLE), readFileSync: stat, uptime: () => 70 };
  const worker = { pid: ME, uptime: () => 30, kill: (...call) => signals.push(call) };
  const killStartedSince = new Function('require', 'process', `${KILL_STARTED_SINCE}; return killStartedSince`)(() => modules, worker);

  // The run began 10 seconds ago, and so 60 seconds after the boot.
  killStartedSince(20);
  assert.deepEqual(signals, ['SIGSTOP', 'SIGKILL'].flatMap((name) => [13, 14, 12, 11].map((id) => [id, name])));
});
