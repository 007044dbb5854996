import { type ErrorRecord, restoreError } from './error-record.js';
import { finite, only } from './options.js';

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

  constructor(message: string, options: { step?: string; cause?: unknown } = {}) {
    super(message, options);
    this.step = options.step;
  }
}

/** Throw this to retry the job after `delay` seconds instead of its back-off. Any other error retries it too. */
export class Retry extends Error {
  override name = 'Retry';
  readonly delay?: number;

  constructor(message: string, options: { delay?: number; cause?: unknown } = {}) {
    super(message, options);
    const { delay } = only(options, ['delay', 'cause'], '`Retry`');
    this.delay = delay === undefined ? undefined : finite(delay);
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
  /** `ended` stands for a cancellation, a lost claim or a worker that has stopped. */
  readonly reason: 'sleep' | 'timeout' | 'ended' = 'ended';
}

/**
 * The last error of a workflow's step, with the original's message, stack and causes. It is the same in the first run and in each replay.
 * If it escapes from the handler, even as the cause of another error, the job is dead, and a redrive retries the step.
 */
export class StepError extends Error {
  override name = 'StepError';
  /** The name of the step. */
  readonly step: string;
  /** The name of the original error, or of its class. It is `OutcomeUnknown` for `failOnCrash`. */
  readonly type: string;

  /** @internal */
  constructor(step: string, record: ErrorRecord) {
    const { cause, stack } = restoreError(record);
    super(record.message, cause === undefined ? {} : { cause });
    this.step = step;
    this.type = record.type;
    this.stack = stack;
  }
}

// A server can load several copies of this package, and pass errors from one to another (WORK-34).
const CLASSES = { EskerError, JobFailed, Fail, Retry, Snooze, Interrupted, StepError };
for (const [name, errorClass] of Object.entries(CLASSES)) {
  const brand = Symbol.for(`esker.${name}`);
  Object.defineProperty(errorClass.prototype, brand, { value: true });
  Object.defineProperty(errorClass, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      // The app's subclasses inherit this method, and have no brand of their own.
      if (this !== errorClass) return Function.prototype[Symbol.hasInstance].call(this, value);
      return brand in Object(value);
    },
  });
}
