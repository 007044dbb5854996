// Starts `esker worker`, either with processes of its own or for the app's process (WORK-01, WORK-23).
import type { WorkOptions } from './app.js';
import { Helper } from './channel.js';
import { EskerError } from './errors.js';
import type { Fields } from './options.js';
import { scriptInPm2Cluster } from './pm2.js';
import { environment, runProgram } from './program.js';
import { type AppParts, Runner } from './runner.js';

/** A worker in the app's process, from `App.start`. */
export interface Worker {
  /** Resolves when the worker has stopped. Rejects if it has ended with an error, which is also logged. */
  readonly stopped: Promise<void>;
  /** Takes no more jobs, and gives the running ones the grace period. The rest are signalled and given back. Returns `stopped`. */
  stop(): Promise<void>;
}

type Flags = Omit<WorkOptions, 'capacity' | 'exitOnUnhandledRejection'>;

/** Runs the main script again in each process of a worker, until that stops. */
export async function workInProcesses(url: string, options: Flags): Promise<void> {
  const pm2Script = scriptInPm2Cluster();
  const argv = pm2Script ? process.argv.with(1, pm2Script) : process.argv;
  const script = [process.execPath, ...process.execArgv, ...argv.slice(1)];
  const command = ['worker', '--stop-with-input', '--socket-fd', ...flagsOf(options), '--exec', ...script];

  // In a cluster, pm2 logs only what passes through `process.stdout` and `process.stderr`.
  const output = pm2Script ? 'pipe' : 'inherit';
  const code = await runProgram(command, { env: environment(url), stdio: ['pipe', output, output] });
  // The cluster's channel would keep this process alive without a worker.
  if (pm2Script) process.channel?.unref();
  if (code === 0) return;

  // The worker shares its standard error with the tasks, so a second connection has to find out whether the store is the reason.
  const probe = new Helper(url, ['connect']);
  await probe.close();
  const reason = await probe.failure;
  throw new EskerError(`the worker has ended with code ${code}${reason === undefined ? '' : `: ${reason}`}`);
}

/** The worker has a channel of its own, so the app's locks and listeners outlive it. */
export async function startInProcess(app: AppParts, hello: Fields, options: Flags): Promise<Worker> {
  const { queues = [...app.tasks.keys()], excludeQueues = [] } = options;
  const blocking = queues.find((name) => app.tasks.get(name)?.spec.blocking && !excludeQueues.includes(name));
  if (blocking !== undefined) throw new EskerError(`the task ${blocking} is blocking, so it needs \`work\`; to start without it, list it in \`excludeQueues\``);

  const helper = new Helper(app.store.url, ['worker', '--parent', ...flagsOf(options)], new Runner(app));
  helper.keepAliveUntilEnd();
  await helper.ask('hello', hello);
  const stopped = helper.failure.then((reason) => {
    if (reason !== undefined) throw new EskerError(reason);
  });
  stopped.catch((error) => app.observers.log('error', 'the worker has ended, and this process takes no more jobs', error));
  return {
    stopped,
    stop: () => {
      helper.terminate();
      return stopped;
    },
  };
}

function flagsOf({ queues = [], excludeQueues = [], ...options }: Flags): string[] {
  return [
    ...Object.entries(options).flatMap(([name, value]: [string, unknown]) => (value === undefined ? [] : `--${name}=${value as string}`)),
    ...queues.map((name) => `--queue=${name}`),
    ...excludeQueues.map((name) => `--exclude-queue=${name}`),
  ];
}
