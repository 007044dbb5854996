// Finds out where a blocking task is when it times out, and kills its subprocesses (WORK-17). Nothing here runs until such a task has a timeout.
import { promiseHooks } from 'node:v8';
import { Worker } from 'node:worker_threads';
import { shorten } from './error-record.js';
import { KILL_STARTED_SINCE } from './subprocesses.js';

const PROBE = 'esker.watchdog';

/** A stack takes microseconds to capture, so a task that makes very many promises is only sampled. */
const STACKS_PER_SECOND = 2000;
const MAX_STACKS = 2000;

/** The longest time for which the main thread waits until the subprocesses are killed. */
const KILL_MILLISECONDS = 1000;

/** The inspector can run code on a main thread that is in a busy loop. This is a string so that it survives bundlers. */
const THREAD = `${KILL_STARTED_SINCE}
  const { parentPort, workerData: { hasKilled, timerNumber } } = require('node:worker_threads');
  let timer;
  parentPort.on('message', ({ began, deadline, number }) => {
    if (deadline === undefined) return kill(began);
    clearTimeout(timer);
    const left = deadline - process.uptime();
    if (left < 2e6) timer = setTimeout(probe, Math.max(left, 0) * 1000 + 100, began, number);
  });
  // A process is replaced after its first timeout. The programs that the task's cleanup starts are spared.
  function kill(began) {
    if (Atomics.load(hasKilled, 0) === 0) killStartedSince(began);
    Atomics.store(hasKilled, 0, 1);
    Atomics.notify(hasKilled, 0);
  }
  function probe(began, number) {
    // If this thread is late, the run may have ended in time, and the next may have begun.
    if (number !== Atomics.load(timerNumber, 0)) return;
    kill(began);
    const session = new (require('node:inspector').Session)();
    session.connectToMainThread();
    session.post('Runtime.evaluate', { expression: 'globalThis[Symbol.for("${PROBE}")]()' }, () => session.disconnect());
  }`;

/** Watches the only run of a process. */
export class Watchdog {
  /** Where each pending `await` or `then` was made, oldest first. */
  readonly #awaits = new Map<Promise<unknown>, { stack?: string }>();
  readonly #hasKilled = new Int32Array(new SharedArrayBuffer(4));
  /** Counts the changes of the deadline. */
  readonly #timerNumber = new Int32Array(new SharedArrayBuffer(4));
  #thread?: Worker;
  #stopHooks?: () => void;
  #tag = '';
  #began = 0;
  #deadline = Infinity;
  #stacksLeft = 0;
  #nextRefill = 0;

  /** `onBusy` is called in the middle of other code, while the event loop is blocked. */
  constructor(private readonly onBusy: (tag: string, stack: string) => void, private readonly onError: (error: unknown) => void) {}

  beginRun(): void {
    this.#began = process.uptime();
  }

  start(tag: string, seconds: number): void {
    this.#tag = tag;
    this.#deadline = process.uptime() + seconds;
    try {
      this.#thread ??= this.#startThread();
      this.#sendDeadline();
    } catch (error) {
      this.onError(error);
    }
    this.#stopHooks ??= promiseHooks.createHook({ init: this.#noteAwait, before: (promise) => this.#awaits.delete(promise) }) as () => void;
  }

  /** Returns whether the timeout has passed. A task that has blocked until its end has not heard of that from Esker. */
  stop(): boolean {
    if (!this.#stopHooks) return false;
    const hasTimedOut = process.uptime() >= this.#deadline;
    this.#stopHooks();
    this.#stopHooks = undefined;
    this.#awaits.clear();
    this.#deadline = Infinity;
    this.#sendDeadline();
    return hasTimedOut;
  }

  /** Kills the programs that the run has started. If the main thread is blocked at the timeout, that happens without this call. */
  killSubprocesses(): void {
    if (!this.#thread) return;
    this.#thread.postMessage({ began: this.#began });
    Atomics.wait(this.#hasKilled, 0, 0, KILL_MILLISECONDS);
  }

  /** A frame for each place at which the task waits, newest first. */
  pendingAwaits(): string {
    const frames = [...this.#awaits.values()].reverse().flatMap((trace) => framesOf(trace).slice(0, 1));
    return shorten([...new Set(frames)].join('\n'));
  }

  readonly #noteAwait = (promise: Promise<unknown>, parent?: Promise<unknown>): void => {
    if (!parent || this.#awaits.size >= MAX_STACKS) return;
    if (this.#stacksLeft === 0) {
      if (process.uptime() < this.#nextRefill) return;
      this.#nextRefill = process.uptime() + 1;
      this.#stacksLeft = STACKS_PER_SECOND;
    }
    this.#stacksLeft -= 1;
    const trace = {};
    Error.captureStackTrace(trace, this.#noteAwait);
    this.#awaits.set(promise, trace);
  };

  #sendDeadline(): void {
    Atomics.add(this.#timerNumber, 0, 1);
    this.#thread?.postMessage({ began: this.#began, deadline: this.#deadline, number: Atomics.load(this.#timerNumber, 0) });
  }

  #startThread(): Worker {
    const probe = (): void => {
      const trace = {};
      Error.captureStackTrace(trace, probe);
      const frames = framesOf(trace);
      if (frames.length === 0 || process.uptime() < this.#deadline) return;
      // The running code may be unrelated to the task, such as a timer.
      this.onBusy(this.#tag, shorten([...frames, this.pendingAwaits()].join('\n')));
    };
    Object.assign(globalThis, { [Symbol.for(PROBE)]: probe });
    const workerData = { hasKilled: this.#hasKilled, timerNumber: this.#timerNumber };
    // The thread must not load the app's preloaded modules.
    const thread = new Worker(THREAD, { eval: true, execArgv: [], env: {}, workerData }).on('error', this.onError);
    thread.unref();
    return thread;
  }
}

/** The frames that are in a file, and not in Node itself. */
function framesOf({ stack }: { stack?: string }): string[] {
  return String(stack).split('\n').filter((line) => /^\s+at /.test(line) && !/(at |\()(node:|<anonymous>[:)])/.test(line));
}
