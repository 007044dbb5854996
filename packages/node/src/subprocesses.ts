// Kills the programs that a task has started, on Linux (WORK-45).

/**
 * Defines `killStartedSince(uptime)`, for the watchdog's thread, which works while the task blocks in `execSync`. It first stops each
 * generation of processes, so that no shell sees a command end and starts the next. This is a string so that it survives bundlers.
 */
export const KILL_STARTED_SINCE = `
  const { existsSync, readdirSync, readFileSync } = require('node:fs');
  const TICKS_PER_SECOND = 100;
  const MAX_GENERATIONS = 100;

  function listProcesses() {
    return readdirSync('/proc').filter(Number).flatMap((name) => {
      try {
        const stat = readFileSync('/proc/' + name + '/stat', 'latin1');
        const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ').map(Number);
        return [{ id: Number(name), parent: fields[1], group: fields[2], startTick: fields[19] }];
      } catch {
        return [];
      }
    });
  }

  function signal(id, name) {
    try {
      process.kill(id, name);
    } catch {
      // It has ended, or belongs to another user.
    }
  }

  function killStartedSince(uptime) {
    if (!existsSync('/proc/self/statm')) return;
    const firstTick = (require('node:os').uptime() - (process.uptime() - uptime)) * TICKS_PER_SECOND - 2;

    const frozen = new Set();
    for (let round = 0; round < MAX_GENERATIONS; round++) {
      const recent = listProcesses().filter(({ id, startTick }) => startTick >= firstTick && id !== process.pid && !frozen.has(id));
      const found = recent.filter(({ parent, group }) => frozen.has(parent) || parent === process.pid || group === process.pid);
      const ids = new Set(found.map(({ id }) => id));
      const generation = found.filter(({ parent }) => !ids.has(parent));
      if (generation.length === 0) break;
      for (const { id } of generation) {
        signal(id, 'SIGSTOP');
        frozen.add(id);
      }
    }
    for (const id of frozen) signal(id, 'SIGKILL');
  }`;
