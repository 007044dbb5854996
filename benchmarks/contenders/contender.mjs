// What the contenders in Node share. job_scripts.py describes their commands.
import { createInterface } from 'node:readline';

export const [command, url] = process.argv.slice(2);
export const [jobs, tasks, steps, tuned] = process.argv.slice(4).map(Number);
export const names = Array.from({ length: tasks }, (_, number) => `work${number}`);

const now = () => Number(process.hrtime.bigint()) / 1e9;
const progressInterval = Number(process.env.BENCHMARK_PROGRESS ?? Infinity);
let startedJobs = 0;

/** Each handler calls this first. */
export function started({ mark }) {
  startedJobs++;
  if (startedJobs === 1) console.log(`first ${now()}`);
  if (startedJobs % progressInterval === 0) console.log(`progress ${now()}`);
  if (mark) console.log(`at ${now()}`);
}

/** The payload of each job. Job `n` belongs to task `n % tasks`. */
export const payloads = () => Array.from({ length: jobs }, (_, number) => ({ mark: number >= jobs - tasks }));

export async function bulk(enqueueMany) {
  const batch = payloads();
  await enqueueMany(batch);
  const began = now();
  await enqueueMany(batch);
  console.log(`took ${now() - began}`);
}

export async function ping(enqueue) {
  for await (const line of createInterface({ input: process.stdin })) {
    await enqueue({ mark: Boolean(line) });
    console.log(`at ${now()}`);
  }
}
