// The events of streams, and how they arrive from the program `esker`.

export interface Event<T = unknown> {
  offset: number;
  key: string | null;
  createdAt: Date;
  /** The decoded JSON, or a buffer if the payload is not JSON. */
  payload: T;
  /** Present if events right before this one were trimmed before the reader got to them: their number. */
  missed?: number;
}

/** An event whose payload travels as a string. */
export interface EncodedEvent {
  offset: number;
  key: string | null;
  created_at: number;
  missed: number;
  payload_json: string | null;
  hex: string | null;
}

export function decodeEvent<T>(encoded: EncodedEvent): Event<T> {
  const { offset, key, created_at, missed } = encoded;
  const event = { offset, key, createdAt: new Date(created_at * 1000), payload: payloadOf(encoded) as T };
  return missed > 0 ? { ...event, missed } : event;
}

function payloadOf({ payload_json, hex }: EncodedEvent): unknown {
  if (payload_json === null) return Buffer.from(hex ?? '', 'hex');
  try {
    return JSON.parse(payload_json);
  } catch {
    return Buffer.from(payload_json);
  }
}

/** An offset often comes from a header such as `Last-Event-ID`. As `NaN`, it would count as none. */
export function checkedOffset(offset: number): number {
  if (!Number.isSafeInteger(offset)) throw new TypeError(`an offset must be an integer, not the ${typeof offset} ${String(offset)}`);
  return offset;
}
