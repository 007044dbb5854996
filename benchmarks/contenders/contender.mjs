// What the contenders in Node share. packages.py describes their commands.
import { createInterface } from 'node:readline';

export const [command, url] = process.argv.slice(2);
export const [jobs, steps, concurrency] = process.argv.slice(4).map(Number);

export const report = () => console.log(`at ${Number(process.hrtime.bigint()) / 1e9}`);

export const payloads = () => Array.from({ length: jobs }, (_, number) => ({ mark: number === 0 || number === jobs - 1 }));

export async function ping(enqueue) {
  for await (const line of createInterface({ input: process.stdin })) {
    await enqueue({ mark: Boolean(line) });
    report();
  }
}
