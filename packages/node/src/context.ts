// The asynchronous context of a run (WORK-16).
import { AsyncLocalStorage, AsyncResource } from 'node:async_hooks';
import type { Run } from './run.js';

/** Set in the handler of a workflow and in the work of a step. */
export const scope = new AsyncLocalStorage<{ run: Run; step?: string }>();

/** Set in each handler, so that its waits for locks and results know their job (WORK-44, WORK-47). */
export const currentRun = new AsyncLocalStorage<Run>();

const root = new AsyncResource('Esker');

/** Calls a function in a copy of the context in which the package was loaded, so that `enterWith` affects no later call. */
export function inCleanContext<T>(work: () => T): T {
  return root.runInAsyncScope(() => new AsyncResource('EskerRun').runInAsyncScope(work));
}
