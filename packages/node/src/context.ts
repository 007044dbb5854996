// The asynchronous context of a run (WORK-16).
import { AsyncLocalStorage, AsyncResource } from 'node:async_hooks';
import type { Run } from './run.js';

/** Set in each handler, and in the work of a step. */
export const scope = new AsyncLocalStorage<{ run: Run; step?: string }>();

const root = new AsyncResource('Esker');

/** Calls a function in a copy of the context in which the package was loaded, so that `enterWith` affects no later call. */
export function inCleanContext<T>(work: () => T): T {
  return root.runInAsyncScope(() => new AsyncResource('EskerRun').runInAsyncScope(work));
}
