// Two operators use the dashboard. With a `link`, it is mounted in an app that has workers. Without, the script runs
// `esker dashboard` on PostgreSQL, and takes each of the two away.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { connect, createServer } from 'node:net';
import { tab } from './browser.mjs';
import { PHONE, button, delayAnswers, esker, follow, press, runSteps, see, setup, shows, start } from './steps.mjs';

let page, other, home;
const row = (name) => page.locator(`tr[data-key="${name}"]`);
const enqueue = async (...args) => (await esker('queue', 'enqueue', ...args)).match(/\d+/)[0];
const queueOrder = () => page.locator('.queue-name > a').allInnerTexts();

async function signIn() {
  await enqueue('invoices', '{}');
  start(process.execPath, `${import.meta.dirname}/invoices.mjs`);
  home = setup.link.split('?')[0];
  [page, other] = [await tab(new URL(home).origin), await tab(new URL(home).origin)];
  await other.setViewportSize(PHONE);
  for (const session of [page, other]) await session.goto(setup.link);
}

async function failingStepsAreLabelledAndFound() {
  const errors = { orders: 'the Rust carrier has no truck', invoices: 'the Node printer is offline' };
  for (const [queue, error] of Object.entries(errors)) {
    await row(queue).getByText('failing').waitFor();
    await row(queue).getByText(error).waitFor();
  }
  const report = await esker('doctor').catch((failed) => failed.stdout);
  for (const [queue, error] of Object.entries(errors)) assert.match(report, new RegExp(`${queue}. is failing.*${error}`));

  await follow(page, 'invoices');
  await shows(page, 'This queue is failing');
  await see(page, 'jobs-failing');
  await page.getByRole('searchbox').fill('printer is offline');
  await press(page, 'Search');
  await page.locator('tbody a').first().click();
}

async function aRefreshKeepsAStackTraceOpen() {
  const attempts = page.locator('.attempts > li');
  await attempts.first().locator('summary').click();
  await page.mouse.move(0, 0);
  const count = await attempts.count();
  // The back-off may have ended by itself.
  await esker('queue', 'run-now', 'invoices', new URL(page.url()).searchParams.get('job')).catch(() => {});
  await attempts.nth(count).waitFor();
  assert.match(await attempts.first().locator('pre:visible').innerText(), /invoices\.mjs/);
}

async function aRetryHappensOnceAndEndsWell() {
  const id = await enqueue('mails', 'welcome');
  for (const session of [page, other]) {
    await session.goto(`${home}?queue=mails&job=${id}`);
    await button(session, 'Retry').waitFor();
  }
  const refreshes = await delayAnswers(other, 'GET');
  await refreshes.arrived;

  // The answer is slow, so the operator presses again.
  const posts = await delayAnswers(page, 'POST');
  const { x, y } = await button(page, 'Retry').boundingBox();
  await page.mouse.click(x + 9, y + 9);
  await posts.arrived;
  await page.mouse.click(x + 9, y + 9);
  posts.release();
  await shows(page, `Retried job ${id}.`);
  await page.mouse.move(0, 0);
  await shows(page, `Job ${id} has finished`);
  assert.equal(posts.requests, 1);
  assert.equal(await page.getByRole('alert').count(), 0);
  await see(page, 'jobs-finished');

  await shows(other, 'The server is slow to answer.');
  await see(other, 'jobs-slow');
  // The held refresh must not remove the button before the form is sent.
  const sent = other.waitForRequest((request) => request.method() === 'POST');
  await button(other, 'Retry').click({ noWaitAfter: true });
  await sent;
  refreshes.release();
  await shows(other, `Nothing was changed: job ${id} was retried or deleted already.`);
}

async function aDoubleClickSignalsOnce() {
  const id = await enqueue('mails', 'ask');
  await page.goto(`${home}?queue=mails&job=${id}`);
  // The second click of a double click on the page before must not follow a link here.
  const secondClick = (link) => link.dispatchEvent(new link.ownerDocument.defaultView.MouseEvent('click', { detail: 2, bubbles: true, cancelable: true }));
  assert.equal(await page.getByRole('link', { name: 'Cancel…' }).evaluate(secondClick), false);
  await page.getByLabel('Value for approval').fill('true');
  await button(page, 'Signal').dblclick();
  await shows(page, `Sent the signal "approval" to job ${id}.`);
  await page.mouse.move(0, 0);
  await page.getByText(/^done$|has finished/).first().waitFor();
}

async function rowsStayUnderThePointer() {
  for (const queue of ['exports', 'reports']) await enqueue(queue, 'x'.repeat(200));
  await page.goto(home);
  await see(page, 'jobs-labels');
  const order = await queueOrder();
  const { x, y } = await button(row('exports'), 'Pause').boundingBox();
  for (const notice of ['Paused the queue exports.', 'Resumed the queue exports.']) {
    await page.mouse.click(x + 9, y + 9);
    await shows(page, notice);
    await enqueue('reports', 'x');
    await page.waitForResponse((answer) => answer.request().resourceType() === 'fetch');
    assert.deepEqual(await queueOrder(), order);
    await see(page, 'jobs-paused');
  }

  await page.goto(`${home}?queue=reports`);
  const [first, second] = await page.locator('tr[data-key]').evaluateAll((rows) => rows.map(({ dataset }) => dataset.key));
  await row(second).getByRole('link', { name: 'Cancel…' }).hover();
  await esker('queue', 'cancel', 'reports', first);
  await shows(page, 'Move the pointer aside');
  assert.equal(await row(first).count(), 1);
  await page.mouse.move(0, 0);
  await row(first).waitFor({ state: 'detached' });
  await page.locator('[data-stale]').waitFor({ state: 'hidden' });
}

async function aRefreshKeepsScrollingAndTyping() {
  await other.goto(`${home}?queue=exports`);
  await other.getByText('Edit limits and retention').click();
  await other.getByLabel('Jobs at a time').fill('5');
  await other.getByRole('searchbox').fill('half a wor');
  await other.mouse.move(0, 0);
  const table = other.locator('.table');
  await table.evaluate((element) => (element.scrollLeft = 60));
  const top = (await table.boundingBox()).y;

  await esker('queue', 'configure', 'exports', '--rate', '7/1s');
  await enqueue('exports', 'second');
  await shows(other, '2 ready');
  assert.equal(await table.evaluate((element) => element.scrollLeft), 60);
  assert.ok(Math.abs((await table.boundingBox()).y - top) < 60 && (await other.evaluate(() => scrollY)) > 0);
  assert.equal(await other.getByRole('searchbox').inputValue(), 'half a wor');

  await press(other, 'Save');
  await shows(other, '5 at a time, 7 per 1 s');
}

async function deadJobsAreDeletedAsCounted() {
  const die = async (count) => {
    for (let job = 0; job < count; job += 1) await enqueue('mails', 'doomed');
  };
  await die(3);
  await page.goto(`${home}?queue=mails&state=dead`);
  await shows(page, '3 dead');
  await see(page, 'jobs-dead');
  await follow(page, 'Delete…');
  await press(page, 'Delete the job');
  await shows(page, /Deleted job \d+\./);

  await follow(page, '2 dead');
  await follow(page, 'Delete all…');
  await shows(page, 'Dead jobs in mails: 2');
  await see(page, 'jobs-delete-all');
  await die(1);
  await other.goto(`${home}?queue=mails`);
  await shows(other, '3 dead');
  await press(page, 'Delete them');
  await shows(page, '2 deleted.');
  await shows(page, '1 dead');
}

/** Refreshes at once, as when a hidden tab is shown, until the condition holds. */
async function refreshUntil(session, condition) {
  const timer = await session.evaluate(() => setInterval(() => document.dispatchEvent(new Event('visibilitychange')), 100));
  await condition;
  await session.evaluate((id) => clearInterval(id), timer);
}

async function failedRefreshesAreNamed() {
  await page.goto(home);
  await page.mouse.move(0, 0);
  const answer = (status, body) => (route) => route.fulfill({ status, body, contentType: 'text/html' });
  const failures = [
    [answer(503, '<p role="alert">The store is away.</p>'), /Not updated since .* The store is away\./],
    [answer(502, 'Bad Gateway'), 'The server answers with status 502.'],
    [answer(401, 'Sign in'), 'Your session has ended.'],
    [(route) => route.abort(), 'The server does not answer.'],
  ];
  let failure;
  await page.route('**', (route) => (failure ? failure(route) : route.fallback()));
  for (const [respond, reason] of failures) {
    failure = respond;
    await refreshUntil(page, shows(page, reason));
    assert.equal(await page.locator('[data-refresh].outdated').count(), 1);
  }

  failure = undefined;
  await refreshUntil(page, page.locator('[data-stale]').waitFor({ state: 'hidden' }));
  await page.locator('[data-refresh]:not(.outdated)').waitFor();
}

async function outagesAreNamed() {
  const store = new URL(setup.store);
  const { hostname, port } = store;
  const sockets = [];
  const proxy = createServer((client) => {
    const server = connect(Number(port), hostname);
    sockets.push(client, server);
    client.pipe(server).pipe(client);
    for (const socket of [client, server]) socket.on('error', () => socket.destroy());
  });
  const listen = (own) => once(proxy.listen(own, '127.0.0.1').unref(), 'listening');
  await listen(0);
  store.host = `127.0.0.1:${proxy.address().port}`;

  const serve = async (address) => {
    const child = start(setup.program, 'dashboard', '--store', store.href, '--listen', address);
    return [child, new URL(String(await once(child.stdout, 'data')))];
  };
  await enqueue('mails', 'x');
  const [dashboard, link] = await serve('127.0.0.1:0');
  page = await tab(link.origin);
  await page.goto(link.href);

  proxy.close();
  for (const socket of sockets) socket.destroy();
  await shows(page, /Not updated since .* The store reported an error/);
  await see(page, 'jobs-outage');
  await listen(Number(store.port));
  await page.locator('[data-stale]').waitFor({ state: 'hidden' });

  dashboard.kill('SIGKILL');
  await shows(page, 'The server does not answer.');
  await serve(link.host);
  await shows(page, 'the dashboard has restarted');
}

await runSteps(
  setup.link
    ? [
        signIn,
        failingStepsAreLabelledAndFound,
        aRefreshKeepsAStackTraceOpen,
        aRetryHappensOnceAndEndsWell,
        aDoubleClickSignalsOnce,
        rowsStayUnderThePointer,
        aRefreshKeepsScrollingAndTyping,
        deadJobsAreDeletedAsCounted,
        failedRefreshesAreNamed,
      ]
    : [outagesAreNamed],
);
