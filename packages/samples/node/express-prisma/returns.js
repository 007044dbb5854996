// The code that changes in the deploy. Release 2 adds a task, and a step before the refund.
const { app, prisma } = require('./database');

const release = process.env.RELEASE;

async function record(orderId, name) {
  await prisma.effect.create({ data: { orderId, task: `return.${name}`, release } });
}

const restock = release === '2' && app.task('restock', (id) => record(id, 'restock'));

const takeBack = app.workflow('returns', async (id, job) => {
  if (restock && await job.patched('restocking')) await job.spawn('restock', restock, [id]);
  await job.step('refund', () => record(id, 'refund'));
  await job.sleep('settle', 1);
  await job.wait('confirmed', 86_400);
  await job.step('close', () => record(id, 'close'));
});

module.exports = { takeBack };
