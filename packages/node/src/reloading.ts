// Servers that evaluate the app's modules, and this package, several times in one process (WORK-34).
import type { Helper } from './channel.js';
import type { Worker } from './worker.js';

/** The standalone server does not set NEXT_RUNTIME, which only bundled code then sees. */
const IS_NEXT_STANDALONE = Boolean(process.env.__NEXT_PRIVATE_STANDALONE_CONFIG);

/** Even in production, Next.js evaluates a module once for its pages and once for its route handlers. */
export const IS_NEXT = process.env.NEXT_RUNTIME === 'nodejs' || IS_NEXT_STANDALONE;
export const IS_NEXT_DEV = IS_NEXT && process.env.NODE_ENV === 'development';

interface StartedWorker {
  /** The store, the app's name and the selected queues. */
  key: string;
  tasks: string[];
  worker: Promise<Worker>;
}

/** The processes that outlive a reload. */
interface Registry {
  /** By the store's URL. */
  helpers: Map<string, Helper>;
  workers: Set<StartedWorker>;
}

const REGISTRY = Symbol.for('esker.reloading.1');

function registry(): Registry {
  const globals = globalThis as { [REGISTRY]?: Registry };
  return (globals[REGISTRY] ??= { helpers: new Map(), workers: new Set() });
}

/** Returns the process that earlier versions of the app have used for this store, or starts one. */
export function sharedHelper(url: string, start: () => Helper): Helper {
  const { helpers } = registry();
  const existing = helpers.get(url);
  const helper = existing?.takesRequests ? existing : start();
  helpers.set(url, helper);
  return helper;
}

/** Starts a worker, after stopping those that have the same key and one of its tasks. */
export function replaceWorker(key: string, tasks: string[], start: () => Promise<Worker>): Promise<Worker> {
  const { workers } = registry();
  const outdated = [...workers]
    .filter((other) => other.key === key && other.tasks.some((name) => tasks.includes(name)));
  for (const other of outdated) workers.delete(other);

  // A worker that has failed has reported that itself.
  const stopped = Promise.allSettled(outdated.map(async (other) => (await other.worker).stop()));
  const worker = stopped.then(start);
  workers.add({ key, tasks, worker });
  return worker;
}

/** Tells a task that is defined again by a reload from a second task with its name. */
export class TaskNames {
  readonly #taken = new Set<string>();

  constructor(private readonly allowsReloads: boolean) {}

  /** Throws if the name is taken. With reloads, it is free again once the running module has yielded. */
  take(name: string): void {
    if (this.#taken.has(name)) throw new TypeError(`two tasks have the name ${name}`);
    this.#taken.add(name);
    if (this.allowsReloads) void Promise.resolve().then(() => this.#taken.delete(name));
  }
}
