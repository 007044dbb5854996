// The lists of an app's jobs and run-time schedules (WORK-71, WORK-74).
import { decodePayload } from './json.js';
import { type Fields, only } from './options.js';

export type JobState = 'ready' | 'scheduled' | 'running' | 'dead' | 'done';

/** A task, an outbox or a queue, or its name. */
type TaskOrName = { readonly name: string } | string;

export interface JobQuery {
  tenant?: string;
  /** A serial key or a unique key. */
  key?: string;
  task?: TaskOrName;
  state?: JobState | JobState[];
  /** The `next` of the previous page. */
  after?: number | null;
  /** At most 1,000. With 0, the call only counts. Default: 100. */
  limit?: number;
  oldestFirst?: boolean;
}

export interface ScheduleQuery {
  /** The start of the name. */
  prefix?: string;
  task?: TaskOrName;
  /** The last name of the previous page. */
  after?: string;
  /** At most 1,000. Default: 100. */
  limit?: number;
}

/** A job in a list. `app.queue(job.queue).job(job.id)` is its handle. */
export interface ListedJob {
  id: number;
  /** The name of its task or outbox. */
  task: string;
  queue: string;
  state: JobState;
  payload: unknown;
  tenant: string | null;
  serialKey: string | null;
  uniqueKey: string | null;
  attempts: number;
  lastError: string | null;
  /** The last value that the job has passed to `report`. */
  progress: unknown;
  createdAt: Date;
  /** The earliest time at which a pending job can start. */
  runAt: Date;
  doneAt: Date | null;
}

/** The jobs that match a query, on all pages. */
export interface JobCounts extends Record<JobState, number> {
  /** Counting has stopped at 10,000, so there may be more. */
  isCut: boolean;
}

export interface JobListing {
  jobs: ListedJob[];
  counts: JobCounts;
  /** The `after` of the next page, or `null` on the last one. */
  next: number | null;
}

export interface Schedule {
  name: string;
  spec: string;
  /** The name of its task or outbox. */
  task: string;
  queue: string;
  payload: unknown;
  nextAt: Date;
  isPaused: boolean;
  latestOnly: boolean;
  /** The schedule is part of a task's definition, and was not added at run time. */
  isDeclared: boolean;
}

export interface StoredJob extends Pick<ListedJob, 'id' | 'task' | 'queue' | 'state' | 'tenant' | 'attempts'> {
  payload_json: string | null;
  serial_key: string | null;
  unique_key: string | null;
  last_error: string | null;
  progress_json: string | null;
  created_at: number;
  run_at: number;
  done_at: number | null;
}

export interface StoredListing {
  jobs: StoredJob[];
  counts: Record<JobState, number> & { is_cut: boolean };
  next: number | null;
}

export interface StoredSchedule extends Pick<Schedule, 'name' | 'spec' | 'task' | 'queue'> {
  payload_json: string | null;
  next_at: number;
  is_paused: boolean;
  latest_only: boolean;
  is_declared: boolean;
}

/** Returns the queue for the name of a task or an outbox. */
type QueueOf = (name: string) => string;

/** The end of the range of `Date`, which stands for a job that waits without a timeout. */
const LAST_MILLISECOND = 8.64e15;

export function dateOf(seconds: number): Date {
  return new Date(Math.min(seconds * 1000, LAST_MILLISECOND));
}

export function jobsRequest(query: JobQuery, queueOf: QueueOf): Fields {
  const { task, state, oldestFirst, ...rest } = only(query, ['tenant', 'key', 'task', 'state', 'after', 'limit', 'oldestFirst'], '`jobs`');
  refuseMissing(query, ['tenant', 'key', 'task', 'state']);
  requireTypes(rest, { tenant: 'string', key: 'string', after: 'number', limit: 'number' });
  return { ...rest, queue: queueIn(task, queueOf), states: state === undefined ? undefined : [state].flat(), oldest_first: oldestFirst };
}

export function schedulesRequest(query: ScheduleQuery, queueOf: QueueOf): Fields {
  const { task, ...rest } = only(query, ['prefix', 'task', 'after', 'limit'], '`schedules`');
  refuseMissing(query, ['prefix', 'task']);
  requireTypes(rest, { prefix: 'string', after: 'string', limit: 'number' });
  return { ...rest, queue: queueIn(task, queueOf) };
}

/** A missing customer must not select everybody's jobs. */
function refuseMissing<Query extends object>(query: Query, filters: (keyof Query & string)[]): void {
  const missing = filters.find((name) => name in query && (query[name] ?? null) === null);
  if (missing) throw new TypeError(`the filter ${missing} has no value; leave it out to match everything`);
}

/** Names the option, because a customer's id or a query string's cursor easily has the other type. */
function requireTypes(options: Fields, types: Record<string, 'string' | 'number'>): void {
  for (const [name, wanted] of Object.entries(types)) {
    const value = options[name] ?? null;
    if (value !== null && typeof value !== wanted) throw new TypeError(`${name} must be a ${wanted}, not a ${typeof value}`);
  }
}

function queueIn(task: TaskOrName | undefined, queueOf: QueueOf): string | undefined {
  if (task === undefined) return undefined;
  if (typeof task === 'string') return queueOf(task);
  if (typeof task !== 'object' || typeof task.name !== 'string') throw new TypeError('the filter task takes a task or its name');
  return task.name;
}

export function listedJob(job: StoredJob): ListedJob {
  return {
    id: job.id,
    task: job.task,
    queue: job.queue,
    state: job.state,
    payload: decodePayload(job.payload_json),
    tenant: job.tenant,
    serialKey: job.serial_key,
    uniqueKey: job.unique_key,
    attempts: job.attempts,
    lastError: job.last_error,
    progress: decodePayload(job.progress_json),
    createdAt: dateOf(job.created_at),
    runAt: dateOf(job.run_at),
    doneAt: job.done_at === null ? null : dateOf(job.done_at),
  };
}

export function jobListing({ jobs, counts: { is_cut: isCut, ...counts }, next }: StoredListing): JobListing {
  return { jobs: jobs.map(listedJob), counts: { ...counts, isCut }, next };
}

export function listedSchedule(schedule: StoredSchedule): Schedule {
  return {
    name: schedule.name,
    spec: schedule.spec,
    task: schedule.task,
    queue: schedule.queue,
    payload: decodePayload(schedule.payload_json),
    nextAt: dateOf(schedule.next_at),
    isPaused: schedule.is_paused,
    latestOnly: schedule.latest_only,
    isDeclared: schedule.is_declared,
  };
}
