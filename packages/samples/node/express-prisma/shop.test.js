const { once } = require('node:events');
const { createServer } = require('node:http');
const { inspect } = require('node:util');
const axios = require('axios');
const { App } = require('esker');
const { app, prisma, url } = require('./database');
const { placeOrder } = require('./tasks');

const cleanups = [];
afterEach(async () => {
  while (cleanups.length > 0) await cleanups.pop()();
  jest.useRealTimers();
});
afterAll(() => prisma.$disconnect());

async function testJobs(ofApp) {
  const jobs = await ofApp.test(url);
  cleanups.push(jobs.close);
  return jobs;
}

test('an order runs all tasks, and the review waits for its time', async () => {
  // Prisma and pg need `nextTick`.
  jest.useFakeTimers({ doNotFake: ['nextTick'] });
  const jobs = await testJobs(app);
  await prisma.$transaction((tx) => placeOrder(tx, 1));
  await jobs.runReady();
  expect(await prisma.effect.count()).toBe(19);
  await jobs.advance(2);
  expect(await jobs.runReady()).toBe(1);
  expect(await prisma.effect.count()).toBe(20);
});

test('WORK-24 a worker runs a workflow while all timers are fake', async () => {
  jest.useFakeTimers();
  const other = new App(url);
  const double = other.workflow('double', async (value, job) => {
    await job.sleep('rest', 0.01);
    return job.step('double', () => value * 2);
  }, { keepDone: 3600 });
  const worker = await other.start();
  cleanups.push(() => other.close(), () => worker.stop());
  const job = await double.enqueue(21);
  expect(await job.result()).toBe(42);
});

test('WORK-18 the token in an error of axios is neither stored nor logged', async () => {
  const token = 'not-for-the-log';
  const partner = createServer((_request, response) => response.writeHead(503).end()).listen(0, '127.0.0.1');
  cleanups.push(() => partner.close());
  await once(partner, 'listening');
  const request = () => axios.get(`http://127.0.0.1:${partner.address().port}`, { headers: { Authorization: `Bearer ${token}` }, proxy: false });
  expect(inspect(await request().catch((error) => error))).toContain(token);

  const log = jest.fn();
  const other = new App(url, { logger: { debug: log, info: log, warn: log, error: log } });
  const tasks = [
    other.task('direct', request, { maxAttempts: 1 }),
    other.task('wrapped', () => request().catch((cause) => Promise.reject(new Error('the partner failed', { cause }))), { maxAttempts: 1 }),
    other.workflow('inStep', (_, job) => job.step('request', request, { maxAttempts: 1 })),
  ];
  const jobs = await testJobs(other);
  for (const task of tasks) {
    log.mockClear();
    const job = await task.enqueue();
    await jobs.runReady();
    for (const text of [(await job.status()).lastError, inspect(log.mock.calls, { depth: null, showHidden: true })]) {
      expect(text).toContain('Request failed with status code 503');
      expect(text).not.toContain(token);
    }
  }
});
