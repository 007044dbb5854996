// Gives each run its own isolation scope in Sentry, and reports its failure in that scope (WORK-43).

/** The module `@sentry/node`, or another of Sentry's SDKs from version 8 on. */
export interface SentrySdk {
  getIsolationScope(): SentryScope;
  // eslint-disable-next-line @typescript-eslint/no-explicit-any -- its overloads name Sentry's own class
  withIsolationScope: (...args: any[]) => unknown;
}

export interface SentryScope {
  clone(): SentryScope;
  setTags(tags: Record<string, string>): unknown;
}

export function checkSentry(sentry: SentrySdk | undefined): void {
  if (sentry !== undefined && typeof sentry?.getIsolationScope !== 'function') {
    throw new TypeError("the option sentry needs the whole module, as from `import * as Sentry from '@sentry/node'`");
  }
}

/** Calls a function in a copy of a run's scope, or else of the app's, which is tagged with the job. */
export function inJobScope<T>(sentry: SentrySdk | undefined, job: { queue: string; id: number }, ofRun: SentryScope | undefined, work: () => T): T {
  if (!sentry) return work();
  const scope = (ofRun ?? sentry.getIsolationScope()).clone();
  scope.setTags({ 'esker.queue': job.queue, 'esker.job_id': String(job.id) });
  return sentry.withIsolationScope(scope, work) as T;
}
