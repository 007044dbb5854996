// The job as its task sees it: steps, sleeps, signals and children.
import type { JsonifiedOrMissing } from './json.js';
import { mayBeUnderLock } from './lock.js';
import { type Fields, type JobOptions, booleanOption, finite, only, translateForStep } from './options.js';
import type { Run } from './run.js';
import * as sql from './sql.js';
import type { Store, Task } from './task.js';
import type { StepAttempt, StepOptions } from './workflow.js';

/** How the children of a step have ended. */
export interface Joined {
  done: number;
  dead: number;
  cancelled: number;
}

export interface JoinOptions {
  /** Dead children are only counted. */
  allowDead?: boolean;
}

export interface Child<R = unknown> {
  id: number;
  state: 'live' | 'done' | 'dead' | 'cancelled';
  result: R | null;
}

/** The result of `Job.race`. Checking `name` narrows the type of `value`. */
export type Winner<Calls> = { [Name in keyof Calls]: { name: `${Name & (string | number)}`; value: JsonifiedOrMissing<Awaited<Calls[Name]>> } }[keyof Calls];

/** Each run starts the task from the top, and saved steps return at once. The calls combine with `Promise.all` and `race`. */
export class Job {
  readonly id: number;
  /** The name of the task. */
  readonly queue: string;
  /** What the task receives as its first argument. */
  readonly payload: unknown;
  readonly attempt: number;
  readonly maxAttempts: number;
  /** The time for which a schedule has enqueued the job. */
  readonly boundary: Date | null;
  readonly traceContext: string | null;
  readonly tenant: string | null;
  readonly serialKey: string | null;
  readonly uniqueKey: string | null;
  readonly #store: Store;
  readonly #run: Run;
  readonly #token: string;

  /** @internal */
  constructor(store: Store, run: Run, fields: Fields) {
    this.#store = store;
    this.#run = run;
    this.#token = fields.token as string;
    this.id = fields.id as number;
    this.queue = fields.queue as string;
    this.payload = fields.payload;
    this.attempt = fields.attempt as number;
    this.maxAttempts = fields.max_attempts as number;
    this.boundary = typeof fields.boundary === 'number' ? new Date(fields.boundary * 1000) : null;
    this.traceContext = fields.trace_context as string | null;
    this.tenant = (fields.tenant as string | undefined) ?? null;
    this.serialKey = (fields.serial_key as string | undefined) ?? null;
    this.uniqueKey = (fields.unique_key as string | undefined) ?? null;
  }

  /**
   * Aborted when the job was cancelled or has timed out, but not when it is suspended.
   * Under `App.work`, a run that goes on for five more seconds is killed with its process.
   */
  get signal(): AbortSignal {
    return this.#run.cancelling.signal;
  }

  /** Aborted when the worker's grace period begins. */
  get stopping(): AbortSignal {
    return this.#run.stopping.signal;
  }

  /**
   * Runs `work` unless an earlier run has saved its result, which comes back as JSON has it. After its last attempt, or at once if `work`
   * throws `Fail`, this throws a `StepError`. That is saved too, so each replay takes the same branch.
   */
  step<T>(name: string, work: (attempt: StepAttempt) => T | Promise<T>, options?: StepOptions): Promise<T> {
    if (typeof work !== 'function') throw new TypeError(`the work of the step "${name}" is not a function`);
    return this.#run.calls.make('step', { name, under_lock: mayBeUnderLock() || undefined, ...(options && translateForStep(options)) }, work) as Promise<T>;
  }

  /**
   * Waits for the first of some calls of this job, and drops the others. Each replay has the same winner. If that is a failed step, this
   * throws its error. The work of a losing step is not awaited, and its result is not saved.
   *
   * @example
   * const { name, value } = await job.race({ approved: job.wait('approve', 86_400), rejected: job.wait('reject', 86_400) });
   */
  race<Calls extends Record<string, Promise<unknown>>>(calls: Calls): Promise<Winner<Calls>> {
    return this.#run.calls.race(calls) as Promise<Winner<Calls>>;
  }

  /** Goes on after so many seconds. The job holds no worker meanwhile. */
  sleep(name: string, seconds: number): Promise<void> {
    return this.#ask('sleep', { name, seconds: finite(seconds) });
  }

  /** Returns the value of the signal with this name, or `undefined` if none comes in time. */
  wait<T = unknown>(name: string, seconds: number): Promise<T | undefined> {
    return this.#ask('wait', { name, seconds: finite(seconds) });
  }

  /** Like `wait`, but each call returns the next value that was sent. */
  receive<T = unknown>(name: string, seconds: number): Promise<T | undefined> {
    return this.#ask('receive', { name, seconds: finite(seconds) });
  }

  /** Enqueues a child for each payload, once. */
  spawn<P, R>(name: string, task: Task<P, R>, payloads: P[], options: JobOptions = {}): Promise<void> {
    return this.#ask('spawn', { name, queue: task.name, payloads, options: task.optionsWith(options) });
  }

  /**
   * Waits for the children with this name. Returns `undefined` after so many seconds.
   * Throws a `StepError` of the type `DeadChildren` if one of them is dead, unless you pass `allowDead`.
   */
  join(name: string, options?: JoinOptions): Promise<Joined>;
  join(name: string, seconds: number, options?: JoinOptions): Promise<Joined | undefined>;
  join(name: string, secondsOrOptions?: number | JoinOptions, options: JoinOptions = {}): Promise<Joined | undefined> {
    const [seconds, given] = typeof secondsOrOptions === 'object' ? [undefined, secondsOrOptions] : [secondsOrOptions, options];
    const allowDead = booleanOption('allowDead', only(given, ['allowDead'], '`join`').allowDead ?? false);
    return this.#ask('join', { name, seconds: seconds === undefined ? undefined : finite(seconds), allow_dead: allowDead });
  }

  /** The children as they are now, with what their tasks have returned. */
  children<R = unknown>(name: string): Promise<Child<R>[]> {
    return this.#ask('children', { name });
  }

  /** The value of a step, or `undefined` if it is not saved. */
  saved<T = unknown>(name: string): Promise<T | undefined> {
    return this.#ask('saved', { name });
  }

  /**
   * Resolves to false if the job had passed this point before the call was added to the code, and otherwise
   * to true. The answer is saved, so each call with this name returns the same. Remember to `await` it.
   */
  patched(name: string): Promise<boolean> {
    return this.#ask('patched', { name });
  }

  /** Stands in the place of `patched` once the old branch is removed. A later deploy can remove this call too. */
  retirePatch(name: string): Promise<void> {
    return this.#ask('retire_patch', { name });
  }

  /** Sets the `progress` in the job's status, and adds the value to the queue's journal if it keeps one. */
  report(value: unknown): Promise<boolean> {
    return this.#ask('report', { value: value ?? null });
  }

  /** Cancels this run after so many seconds, and retries the job. */
  setTimeout(seconds: number): void {
    this.#run.setTimeout(finite(seconds));
  }

  /** Saves a step in the connection's transaction, which therefore commits at most once for this job. */
  saveIn<C extends sql.Connection>(connection: C, name: string, value: unknown = true): sql.In<C, void> {
    this.#run.announce('save_in_sql');
    const operation = sql.saveStep(this.id, BigInt(this.#token), this.#run.calls.storedName(name), value, this.#store.now);
    return sql.run(connection, operation, this.#store.schema, (): void => undefined);
  }

  /** Finishes the job in the connection's transaction. If that is rolled back, the job is retried. */
  ackIn<C extends sql.Connection>(connection: C): sql.In<C, void> {
    this.#run.announce('ack_in_sql');
    const operation = sql.ack(this.id, BigInt(this.#token), this.#store.now);
    return sql.run(connection, operation, this.#store.schema, (): void => undefined);
  }

  #ask<T>(kind: string, body: Fields): Promise<T> {
    return this.#run.calls.make(kind, body) as Promise<T>;
  }
}
