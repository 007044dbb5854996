// Consumers that a worker runs. Their batches arrive as jobs, and Esker retries them (WORK-60).
import { type EncodedEvent, type Event, decodeEvent } from './events.js';
import type { Job } from './job.js';
import { type Fields, only, translate } from './options.js';
import type { Definition } from './runner.js';
import * as sql from './sql.js';
import type { Store } from './task.js';

export interface ConsumerOptions {
  /** The most events in a batch: 1 to 10,000. Default: 100. */
  batchSize?: number;
  /** The seconds after which a batch fails. Default: 300. */
  timeout?: number;
  /** The seconds after which another worker takes over from one that has crashed. Default: 15. */
  ttl?: number;
  /** A worker with a higher version takes over at the first event, and shuts out the others. Default: 1. */
  version?: number;
  /** With `'newest'`, a consumer that does not exist yet gets only the events after its first start. */
  start?: 'oldest' | 'newest';
  /** Gives the consumer a process of its own, for a handler that keeps the CPU busy. */
  blocking?: boolean;
}

interface BatchPayload {
  saved_offset: number;
  version: number;
  events: EncodedEvent[];
}

/** The next events of a consumer, in order. The handler must save the batch. */
export class Batch<T = unknown> implements Iterable<Event<T>> {
  /** There is at least one. */
  readonly events: readonly Event<T>[];
  /** The consumer's offset before this batch. At 0, the stream begins or was rewound, so clear a projection. */
  readonly savedOffset: number;
  readonly #store: Store;
  readonly #job: Job;
  readonly #advance: Fields;

  /** @internal */
  constructor(store: Store, stream: string, consumer: string, job: Job) {
    const { saved_offset, version, events } = job.payload as BatchPayload;
    this.events = events.map((event) => decodeEvent<T>(event));
    this.savedOffset = saved_offset;
    this.#store = store;
    this.#job = job;
    this.#advance = { stream, consumer, old_offset: saved_offset, new_offset: events.at(-1)?.offset, version };
  }

  [Symbol.iterator](): Iterator<Event<T>> {
    return this.events[Symbol.iterator]();
  }

  /** Aborted at the timeout, and when this worker is no longer the active one. */
  get signal(): AbortSignal {
    return this.#job.signal;
  }

  /**
   * Moves the consumer past this batch in the connection's transaction, so that your writes there happen once.
   * It throws if the consumer has moved or has another version meanwhile. Let that roll your transaction back.
   */
  saveIn<C extends sql.Connection>(connection: C): sql.In<C, void> {
    return sql.run(connection, sql.advanceOffset(this.#advance), this.#store.schema, (): void => undefined);
  }

  /** Moves the consumer past this batch, after work outside of the database. That work may be repeated after a crash. */
  async save(...connection: []): Promise<void> {
    if (connection.length > 0) throw new TypeError('`save` commits by itself; pass a connection to `saveIn`');
    await this.#store.channel().ask('advance_offset', this.#advance);
  }
}

/** Returns what a worker needs to run a consumer like a task with the name `NAME@STREAM`. */
export function defineConsumer<T>(store: Store, stream: string, name: string, handle: (batch: Batch<T>) => unknown, options: ConsumerOptions): Definition {
  if (typeof handle !== 'function') throw new TypeError(`the consumer ${name} needs a function after its stream and its name; options come last`);
  const { batchSize, ttl, timeout, version, start, blocking } = only(options, ['batchSize', 'ttl', 'timeout', 'version', 'start', 'blocking'], 'a consumer');
  if (!Number.isInteger(batchSize ?? 0)) throw new TypeError('the option batchSize is not an integer');
  if (!Number.isInteger(version ?? 1)) throw new TypeError('the option version is not an integer');
  if (!Number.isFinite(ttl ?? 0)) throw new TypeError('the option ttl is not a number');

  const consumer = { stream, name, batch_size: batchSize, ttl, version, start };
  return {
    spec: { ...translate({ timeout, blocking }, true).queue, name: `${name}@${stream}`, consumer },
    handler: async (_, job) => void (await handle(new Batch<T>(store, stream, name, job))),
  };
}
