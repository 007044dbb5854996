// Runs the program `esker`.
import { type SpawnOptions, spawn } from 'node:child_process';
import { once } from 'node:events';
import { findProgram } from './find-program.js';

/** Whether this process has got SIGTERM or SIGINT during `work`. */
export const stopSignal = { wasReceived: false };

/** The URL may have a password, so it is no argument. */
export function environment(url: string): NodeJS.ProcessEnv {
  return { ...process.env, ESKER_STORE: url };
}

/** Runs the program, passes stop signals on to it, and returns its exit code. */
export async function runProgram(command: string[], options: SpawnOptions): Promise<number> {
  const child = spawn(/* turbopackIgnore: true */ findProgram(), command, options);
  // `pipe` would stall, because pm2's replacement of `write` returns nothing.
  child.stdout?.setEncoding('utf8').on('data', (text: string) => process.stdout.write(text));
  child.stderr?.setEncoding('utf8').on('data', (text: string) => process.stderr.write(text));

  // A second signal ends the program at once, and it may get the first itself. So a worker is told through its input.
  const stop = (signal: NodeJS.Signals): void => {
    stopSignal.wasReceived = true;
    if (child.stdin) child.stdin.end();
    else if (signal === 'SIGTERM') child.kill(signal);
  };
  process.on('SIGTERM', stop).on('SIGINT', stop);
  try {
    const [code] = (await once(child, 'exit')) as [number | null];
    return code ?? 1;
  } finally {
    process.off('SIGTERM', stop).off('SIGINT', stop);
    child.stdin?.destroy();
  }
}
