// An application's own connection to the store's database, and the package under test.
import { createRequire } from 'node:module';
import { DatabaseSync } from 'node:sqlite';

export const { App, Fail, Snooze } = await import(process.env.BENCHMARK_NODE_PACKAGE);
export const url = process.env.GROWTH_STORE;
export const range = (count) => Array.from({ length: count }, (_, number) => number);
const isPostgres = url.startsWith('postgres://');
let connection;

async function connect() {
  if (!isPostgres) {
    const database = new DatabaseSync(url, { timeout: 5000 });
    database.exec('PRAGMA wal_autocheckpoint = 0');
    return database;
  }
  const { Client } = createRequire(new URL('../../../packages/node/', import.meta.url))('pg');
  const client = new Client(url);
  await client.connect();
  return client;
}

export async function transaction(work) {
  connection ??= await connect();
  await (isPostgres ? connection.query('BEGIN') : connection.exec('BEGIN IMMEDIATE'));
  const result = await work(connection);
  await (isPostgres ? connection.query('COMMIT') : connection.exec('COMMIT'));
  return result;
}

/** Runs the work for one item after another. */
export async function each(items, work) {
  for (const item of items) await work(item);
}
