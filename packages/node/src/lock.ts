// Holding a lock while a function runs.
import { AsyncLocalStorage } from 'node:async_hooks';
import type { Lock } from './app.js';
import type { Channel } from './channel.js';
import { scope } from './context.js';
import { EskerError, Interrupted } from './errors.js';
import type { Fields } from './options.js';
import { forever } from './timers.js';

/** The locks in whose functions the caller has started. Some may be released by now. */
const enclosing = new AsyncLocalStorage<LockRequest[]>();

/** True in the function of a lock, and if the caller has lost its context, which would tell. */
export function mayBeUnderLock(): boolean {
  return scope.getStore() === undefined || enclosing.getStore()?.some(({ isReleased }) => !isReleased) === true;
}

/** If the run of a calling workflow ends first, the lock is released and the promise stays pending (WORK-14). */
export async function withLock<T>(channel: Channel, request: Fields & { name: string }, work: (lock: Lock) => T | Promise<T>, giveUp?: AbortSignal): Promise<T> {
  const held = enclosing.getStore()?.filter(({ isReleased }) => !isReleased) ?? [];
  if (request.seconds === undefined && !giveUp && held.some((outer) => outer.name === request.name && outer.channel === channel)) {
    throw new EskerError(`the caller holds the lock ${request.name} already, and would wait for itself; if its block does not await this call, give it a timeout`);
  }
  giveUp?.throwIfAborted();
  // A run that is interrupted already may still take a lock to clean up.
  const caller = scope.getStore();
  const run = caller?.run.isOver ? undefined : caller?.run;

  const lock = new LockRequest(channel, request);
  // The worker must not suspend a job under a lock (CP-24).
  const holder = caller?.step === undefined ? run : undefined;
  const locks = holder?.workflow?.locks;
  const abandon = (): Promise<void> => {
    locks?.delete(abandon);
    lock.lost.abort(new Interrupted(`the lock ${request.name} was released, because the run has ended`));
    return lock.release();
  };
  locks?.add(abandon);
  const { signal } = lock.lost;
  let result: T;
  let isAnnounced = false;
  try {
    await lock.wait([giveUp, run?.job.signal]);
    if (run?.interruption) await run.unwind();
    giveUp?.throwIfAborted();
    const fence = await lock.fence;
    signal.throwIfAborted();
    holder?.post('locked', { name: request.name });
    isAnnounced = true;
    result = await enclosing.run([...held, lock], work, { fence, signal });
  } finally {
    if (isAnnounced && holder?.isOver === false) holder.post('unlocked', { name: request.name });
    const isAbandoned = locks?.delete(abandon) === false;
    await (isAbandoned ? forever() : lock.release());
  }
  signal.throwIfAborted();
  return result;
}

class LockRequest {
  readonly lost = new AbortController();
  readonly name: string;
  isReleased = false;
  readonly fence: Promise<number>;
  readonly #ended: Promise<void>;
  readonly #tag: string;

  constructor(readonly channel: Channel, request: Fields & { name: string }) {
    this.name = request.name;
    const [first, second] = [Promise.withResolvers<Fields>(), Promise.withResolvers<Fields>()];
    const waiters = [first, second];
    this.#tag = channel.open('lock', request, (_, answer) => waiters.shift()?.resolve(answer));
    this.fence = first.promise.then(({ value, text }) => {
      if (typeof value !== 'number') throw new EskerError(typeof text === 'string' ? text : `the lock ${request.name} is taken`);
      return value;
    });
    const watch = async (): Promise<void> => {
      if ((await second.promise).value !== true) this.lost.abort(new EskerError(`the lock ${request.name} was lost`));
    };
    this.#ended = this.fence.then(watch, () => undefined);
  }

  /** Resolves once the request has its answer. If one of the signals is aborted first, it leaves the line (WORK-47). */
  async wait(stops: (AbortSignal | undefined)[]): Promise<void> {
    const leave = (): void => this.channel.send(this.#tag, 'close');
    for (const stop of stops) stop?.addEventListener('abort', leave);
    await Promise.allSettled([this.fence]);
    for (const stop of stops) stop?.removeEventListener('abort', leave);
  }

  /** Releases the lock, or stops waiting for it. */
  async release(): Promise<void> {
    this.isReleased = true;
    this.channel.send(this.#tag, 'close');
    await this.#ended;
    this.channel.forget(this.#tag);
  }
}
