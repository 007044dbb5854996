// A Node worker with default options, whose workflow keeps failing at a step.
import { App } from '../../../../packages/node/dist/index.js';

const app = new App(process.env.ESKER_STORE);
app.workflow('invoices', async (_, job) => {
  await job.step('print', () => {
    throw new Error('the Node printer is offline');
  }, { maxAttempts: 50 });
});

await app.work();
