// The code that changes in the deploy. Release 2 adds a task, and a step before the refund.
import { app, db, effects } from './database.js';

const release = process.env.RELEASE ?? '';

async function record(orderId: number, name: string): Promise<void> {
  await db.insert(effects).values({ orderId, task: `return.${name}`, release });
}

const restock = release === '2' && app.task('restock', (id: number) => record(id, 'restock'));

export const takeBack = app.workflow('returns', async (id: number, job) => {
  if (restock && await job.patched('restocking')) await job.spawn('restock', restock, [id]);
  await job.step('refund', () => record(id, 'refund'));
  await job.sleep('settle', 1);
  await job.wait('confirmed', 86_400);
  await job.step('close', () => record(id, 'close'));
});
