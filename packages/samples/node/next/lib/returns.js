// The code that changes in the deploy. Release 2 adds a task, and a step before the refund.
import { app, pool } from './database.js';

const release = process.env.RELEASE;

async function record(orderId, name) {
  const row = [orderId, `return.${name}`, release];
  await pool.query('INSERT INTO effects (order_id, task, release) VALUES ($1, $2, $3)', row);
}

const restock = release === '2' && app.task('restock', (id) => record(id, 'restock'));

export const takeBack = app.workflow('returns', async (id, job) => {
  if (restock && await job.patched('restocking')) await job.spawn('restock', restock, [id]);
  await job.step('refund', () => record(id, 'refund'));
  await job.sleep('settle', 1);
  await job.wait('confirmed', 86_400);
  await job.step('close', () => record(id, 'close'));
});
