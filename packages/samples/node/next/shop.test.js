import assert from 'node:assert/strict';
import { test } from 'node:test';
import { app, pool, transaction } from './lib/database.js';
import { placeOrder } from './lib/tasks.js';

test('an order runs all tasks', async (context) => {
  const jobs = await app.test(process.env.DATABASE_URL);
  context.after(jobs.close);
  await transaction((client) => placeOrder(client, 1));
  await jobs.runReady();
  assert.equal((await pool.query('SELECT FROM effects')).rowCount, 20);
});
