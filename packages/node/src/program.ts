// Finds and runs the program `esker`.
import { type SpawnOptions, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { EskerError } from './errors.js';

/** The program of this package, whatever PATH is. ESKER_PROGRAM names another. */
export function findProgram(): string {
  const name = `esker-${process.platform}-${process.arch}${process.platform === 'win32' ? '.exe' : ''}`;
  const path = process.env.ESKER_PROGRAM ?? fileURLToPath(new URL(`../bin/${name}`, import.meta.url));
  if (!existsSync(path)) throw new EskerError(`there is no ${path}: pack the package on this kind of system, or set ESKER_PROGRAM`);
  return path;
}

/** The URL may have a password, so it is no argument. */
export function environment(url: string): NodeJS.ProcessEnv {
  return { ...process.env, ESKER_STORE: url };
}

/** Runs the program, passes stop signals on to it, and returns its exit code. */
export async function runProgram(command: string[], options: SpawnOptions): Promise<number> {
  const child = spawn(findProgram(), command, options);
  // A second signal ends the program at once, and it may get the first itself. So a worker is told through its input.
  const stop = (): unknown => child.stdin?.end() ?? child.kill('SIGTERM');
  const handlers = { SIGTERM: stop, SIGINT: () => child.stdin?.end() };
  for (const [signal, handler] of Object.entries(handlers)) process.on(signal, handler);
  try {
    const [code] = (await once(child, 'exit')) as [number | null];
    return code ?? 1;
  } finally {
    for (const [signal, handler] of Object.entries(handlers)) process.off(signal, handler);
    child.stdin?.destroy();
  }
}
