// Reading streams, and listening to notifications.
import type { Channel } from './channel.js';
import { EskerError } from './errors.js';
import { finite } from './options.js';
import type { Store } from './task.js';

export interface Event<T = unknown> {
  offset: number;
  key: string | null;
  createdAt: Date;
  /** The decoded JSON, or a buffer if the payload is not JSON. */
  payload: T;
}

export interface Listener {
  close(): void;
}

export async function read<T>(channel: Channel, stream: string, options: { consumer?: string; after?: number; limit?: number; wait?: number }): Promise<Event<T>[]> {
  const { consumer, after, limit = 100, wait = 0 } = options;
  type Stored = Omit<Event<T>, 'createdAt'> & { created_at: number; hex: string | null };
  const events = await channel.ask<Stored[]>('read', { stream, consumer, after, limit, seconds: finite(wait) });
  return events.map(({ offset, key, created_at, payload, hex }) => ({
    offset,
    key,
    createdAt: new Date(created_at * 1000),
    payload: hex === null ? payload : (Buffer.from(hex, 'hex') as T),
  }));
}

export function listen(store: Store, name: string, onWake: (error?: EskerError) => void): Promise<Listener> {
  return new Promise((listening, reject) => {
    const channel = store.channel();
    let isListening = false;
    const close = (): void => {
      channel.send(tag, 'close');
      channel.forget(tag);
    };
    const tag = channel.open('listen', { channel: name }, (kind, { text }) => {
      const error = kind === 'ok' ? undefined : new EskerError(String(text));
      if (error) channel.forget(tag);
      if (isListening) onWake(error);
      else if (error) reject(error);
      else listening({ close });
      isListening = true;
    });
  });
}
