// The shop's 20 tasks. Each writes one row for an order, exactly once.
import { app, transaction } from './database.js';

const RETRIES = { maxAttempts: 25, backoffBase: 1, visibilityTimeout: 10 };

function transactional(name) {
  return app.task(name, (order, job) => transaction(async (client) => {
    const row = [order.id, name, process.env.RELEASE];
    await client.query('INSERT INTO effects (order_id, task, release) VALUES ($1, $2, $3)', row);
    await job.ackIn(client);
  }), RETRIES);
}

const EVENTS = ['Confirmation', 'Invoice', 'Tracking', 'Delivery', 'Review'];
const tasks = ['mail', 'text', 'push', 'webhook']
  .flatMap((channel) => EVENTS.map((event) => transactional(channel + event)));

export async function placeOrder(client, id) {
  await client.query('INSERT INTO orders VALUES ($1)', [id]);
  for (const task of tasks) await task.enqueueIn(client, { id });
}
