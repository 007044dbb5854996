// A schedule for the app's own transaction (WORK-73).
import { EskerError } from './errors.js';
import { dateOf } from './listing.js';
import * as sql from './sql.js';
import type { Store } from './task.js';

/**
 * A valid schedule that is not stored yet, from `Task.prepareSchedule`. Only the program can parse a cron expression, and a synchronous
 * transaction cannot wait for it, so preparing and saving are two calls.
 */
export class PreparedSchedule {
  readonly #store: Store;
  readonly #texts: sql.ScheduleTexts;

  /** @internal */
  constructor(store: Store, readonly name: string, texts: sql.ScheduleTexts) {
    this.#store = store;
    this.#texts = texts;
  }

  /** Adds or replaces the schedule in the connection's transaction, and returns its next time, counted from the preparation. */
  saveIn<C extends sql.Connection>(connection: C): sql.In<C, Date> {
    return sql.run(connection, sql.storeSchedule(this.name, this.#texts), this.#store.schema, (next) => {
      if (!next) throw new EskerError(`another task has a schedule with the name "${this.name}"; choose another, or remove that one`);
      return dateOf(Number(next));
    });
  }
}
