export { App, type Event, type Listener, type Lock, TestJobs, type WorkOptions } from './app.js';
export { EskerError, Fail, Interrupted, JobFailed, Retry, Snooze } from './errors.js';
export { type Child, Job, type Joined } from './job.js';
export type { JobOptions, TaskOptions } from './options.js';
export type { Connection, Driver, In, PgClient, SqliteDatabase } from './sql.js';
export { JobHandle, type Status, Task } from './task.js';
