// Workflows. Their handlers are never interrupted by an exception: they stop at a promise that stays pending (WORK-13, WORK-14).
import { scope } from './context.js';
import { Fail } from './errors.js';
import type { Child, Job } from './job.js';
import type { Jsonified } from './json.js';
import type { Run } from './run.js';

/** The retries of one step. The defaults are those of its job. */
export interface StepOptions {
  maxAttempts?: number;
  /** The seconds before the second attempt. Later delays grow exponentially. */
  backoffBase?: number;
  /**
   * If the process crashes during the step while its job runs alone, the step throws a `StepError` of the
   * type `OutcomeUnknown`. By default, that crash makes the job dead, so no compensation can run.
   */
  failOnCrash?: boolean;
}

/** What the work of a step receives. */
export interface StepAttempt {
  /** Starts at 1. */
  readonly attempt: number;
  readonly maxAttempts: number;
  /** Aborted if the step loses a `job.race`, or the job is cancelled or times out. */
  readonly signal: AbortSignal;
}

/** The job as a workflow sees it. Values have the types that they have after JSON. */
export interface WorkflowJob extends Omit<Job, 'step' | 'wait' | 'receive' | 'saved' | 'children'> {
  /**
   * Runs `work` until it succeeds, and saves its result. After the last attempt, or at once if `work` throws `Fail`, this throws a
   * `StepError`. That is saved too, so each replay takes the same branch.
   */
  step<T>(name: string, work: (attempt: StepAttempt) => T, options?: StepOptions): Promise<Jsonified<Awaited<T>>>;
  /** Returns the value of the signal with this name, or `undefined` if none comes in time. */
  wait<T = unknown>(name: string, seconds: number): Promise<Jsonified<T> | undefined>;
  /** Like `wait`, but each call returns the next value that was sent. */
  receive<T = unknown>(name: string, seconds: number): Promise<Jsonified<T> | undefined>;
  /** The value of a step, or `undefined` if none of its attempts has succeeded. */
  saved<T = unknown>(name: string): Promise<Jsonified<T> | undefined>;
  /** The children as they are now, with what their tasks have returned. */
  children<R = unknown>(name: string): Promise<Child<Jsonified<R>>[]>;
}

/** Decides when one run of a handler is over. */
export class WorkflowRun {
  /** Each of these releases a lock of the handler, whose `finally` blocks may never run. */
  readonly locks = new Set<() => Promise<unknown>>();
  #outcome?: { value: unknown } | { error: unknown };
  #finish?: () => void;

  constructor(private readonly run: Run) {}

  /** True once the handler gets no more answers. */
  get isEnding(): boolean {
    return this.#outcome !== undefined || this.run.isOver;
  }

  /** Settles when the handler has ended, or has stopped at a call after an interruption. */
  async execute(handler: () => Promise<unknown>): Promise<unknown> {
    await new Promise<void>((resolve) => {
      this.#finish = resolve;
      scope.run({ run: this.run }, handler).then((value) => {
        const step = this.run.hasCalls ? this.run.calls.forgottenStep : undefined;
        this.#outcome ??= step === undefined ? { value } : { error: new Fail(`the workflow has returned without awaiting the step "${step}"`) };
        this.review();
      }, (error) => this.fail(error));
    });
    this.#finish = undefined;
    if (this.locks.size > 0) await this.#releaseLocks();
    if (this.run.interruption) throw this.run.interruption;
    if (this.#outcome && 'error' in this.#outcome) throw this.#outcome.error;
    return this.#outcome?.value;
  }

  /** Ends the run with an error, once its running steps are saved. */
  fail(error: unknown): void {
    this.#outcome ??= { error };
    if (this.run.hasCalls) this.run.calls.settle();
    else this.review();
  }

  /** Ends the run if nothing is left to wait for. */
  review(): void {
    if (!this.isEnding) return;
    const { interruption } = this.run;
    const calls = this.run.hasCalls ? this.run.calls : undefined;
    const hasSucceeded = !interruption && this.#outcome !== undefined && 'value' in this.#outcome;
    const hasStopped = this.#outcome !== undefined || interruption?.reason === 'sleep' || (calls?.hasSteps && calls.isAwaited);
    // A branch that has outlived the run may have taken a lock before it stopped at a call.
    if (!this.#finish) void this.#releaseLocks();
    else if (hasSucceeded || (hasStopped && !calls?.hasRunningSteps)) this.#finish();
  }

  /** A handler without steps stops at no call, so its blocks end by themselves. */
  async #releaseLocks(): Promise<void> {
    if (this.run.hasSteps) await Promise.all([...this.locks].map((release) => release()));
  }
}
