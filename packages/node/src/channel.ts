// The connection to the program `esker`. docs/reference/protocol.md has its messages.
import { type ChildProcess, spawn } from 'node:child_process';
import type { Socket } from 'node:net';
import type { Readable, Writable } from 'node:stream';
import { EskerError } from './errors.js';
import type { Fields } from './options.js';
import { environment, findProgram } from './program.js';

export type Receiver = (kind: string, body: Fields) => void;
export type OnJob = (channel: Channel, tag: string, job: Fields) => void;

const ENDED = { text: 'the connection to the program `esker` has ended; its log has the reason' };

/** Passes each line to the receiver of its tag. */
export class Channel {
  readonly receivers = new Map<string, Receiver>();
  hasEnded = false;
  #requests = 0;
  #unsent = '';
  #afterTurn?: (() => void)[];

  constructor(source: Readable, private readonly sink: Writable, private readonly onJob?: OnJob) {
    let rest = '';
    source.setEncoding('utf8').on('data', (chunk: string) => {
      rest += chunk;
      if (!chunk.includes('\n')) return;
      const lines = rest.split('\n');
      rest = lines.pop() ?? '';
      for (const line of lines) this.#route(line);
    });
    for (const stream of [source, sink]) stream.on('error', () => source.destroy());
    source.on('close', () => {
      this.hasEnded = true;
      this.onEnd();
      for (const receiver of this.receivers.values()) receiver('error', ENDED);
    });
  }

  onEnd = (): void => undefined;

  send(tag: string, kind: string, body: Fields = {}): void {
    this.#append(tag, kind, body);
    this.#flush();
  }

  /** Sends a message together with all others of this turn of the event loop. */
  post(tag: string, kind: string, body: Fields = {}): void {
    this.#append(tag, kind, body);
    this.afterTurn();
  }

  /** Calls a function when this turn of the event loop is over, and then sends what was posted. */
  afterTurn(callback?: () => void): void {
    if (!this.#afterTurn) {
      const callbacks: (() => void)[] = (this.#afterTurn = []);
      setImmediate(() => {
        for (const each of callbacks) each();
        this.#afterTurn = undefined;
        this.#flush();
      });
    }
    if (callback) this.#afterTurn.push(callback);
  }

  /** Makes a request, and returns its tag. */
  open(kind: string, body: Fields, receiver: Receiver): string {
    if (this.hasEnded) throw new EskerError(ENDED.text);
    const tag = `r${++this.#requests}`;
    this.send(tag, kind, body);
    this.receivers.set(tag, receiver);
    this.keepAlive(true);
    return tag;
  }

  forget(tag: string): void {
    this.receivers.delete(tag);
    this.keepAlive(this.receivers.size > 0);
  }

  /** Makes a request that has one answer. */
  ask<T>(kind: string, body: Fields): Promise<T> {
    return new Promise((resolve, reject) => {
      const tag = this.open(kind, body, (answer, { value, text }) => {
        this.forget(tag);
        if (answer === 'ok') resolve(value as T);
        else reject(new EskerError(String(text)));
      });
    });
  }

  protected keepAlive: (isNeeded: boolean) => void = () => undefined;

  #append(tag: string, kind: string, body: Fields): void {
    this.#unsent += `${tag} {"${kind}":${JSON.stringify(body)}}\n`;
  }

  #flush(): void {
    if (this.#unsent) this.sink.write(this.#unsent);
    this.#unsent = '';
  }

  #route(line: string): void {
    const space = line.indexOf(' ');
    const tag = line.slice(0, space);
    for (const [kind, body] of Object.entries(JSON.parse(line.slice(space + 1)) as Record<string, Fields>)) {
      const receiver = this.receivers.get(tag);
      if (kind === 'job') this.onJob?.(this, tag, body);
      else if (receiver) receiver(kind, body);
      else if (kind === 'cancel') this.send(tag, 'release');
    }
  }
}

/** A channel to a process of its own. That ends with this one, and keeps it alive only while a request is open. */
export class Helper extends Channel {
  readonly #child: ChildProcess;
  readonly #closed: Promise<unknown>;

  constructor(url: string, flags: string[], onJob?: OnJob) {
    // In a session of its own, it still releases locks after Ctrl-C.
    const child = spawn(findProgram(), ['connect', ...flags], { env: environment(url), stdio: ['pipe', 'pipe', 'inherit'], detached: true, windowsHide: true });
    super(child.stdout, child.stdin, onJob);
    this.#child = child.on('error', () => child.stdout.destroy());
    this.#closed = new Promise((resolve) => child.on('close', resolve));
    this.keepAlive = (isNeeded) => {
      for (const handle of [child, child.stdout as Socket]) handle[isNeeded ? 'ref' : 'unref']();
    };
  }

  async close(): Promise<void> {
    this.keepAlive(true);
    this.keepAlive = () => undefined;
    this.#child.stdin?.end();
    await this.#closed;
  }
}
