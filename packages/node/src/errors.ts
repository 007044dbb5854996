import { finite } from './options.js';

/** Esker has refused a call, or could not be reached. */
export class EskerError extends Error {
  override name = 'EskerError';
}

/** The job whose result was asked for is dead. */
export class JobFailed extends EskerError {
  override name = 'JobFailed';
}

/** Throw this to make the job dead without a retry. Name a `step` if its value is wrong: a signal can then correct it. */
export class Fail extends Error {
  override name = 'Fail';
  readonly step?: string;

  constructor(message: string, options: { step?: string } = {}) {
    super(message);
    this.step = options.step;
  }
}

/** Throw this to retry the job after `delay` seconds instead of its back-off. Any other error retries it too. */
export class Retry extends Error {
  override name = 'Retry';
  readonly delay?: number;

  constructor(message: string, options: { delay?: number } = {}) {
    super(message);
    this.delay = options.delay === undefined ? undefined : finite(options.delay);
  }
}

/** Throw this to run the job again after so many seconds, without using an attempt. */
export class Snooze extends Error {
  override name = 'Snooze';

  constructor(readonly delay: number) {
    super(`snoozed for ${finite(delay)} s`);
  }
}

/** Ends a run whose job sleeps, was cancelled or has timed out. If you catch it, all later calls of the job throw it again. */
export class Interrupted extends Error {
  override name = 'Interrupted';
}
