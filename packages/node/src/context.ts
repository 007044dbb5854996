// The asynchronous context of a run (WORK-16).
import { AsyncLocalStorage, AsyncResource } from 'node:async_hooks';
import type { Run } from './run.js';

/** Set in the handler of a workflow and in the work of a step. Other code does without, because it slows all promises down. */
export const scope = new AsyncLocalStorage<{ run: Run; step?: string }>();

/** Set in each handler, but only if the app keeps results, for which a task could wait (WORK-44). */
export const currentRun = new AsyncLocalStorage<Run>();

const root = new AsyncResource('Esker');

/** Calls a function in a copy of the context in which the package was loaded, so that `enterWith` affects no later call. */
export function inCleanContext<T>(work: () => T): T {
  return root.runInAsyncScope(() => new AsyncResource('EskerRun').runInAsyncScope(work));
}
