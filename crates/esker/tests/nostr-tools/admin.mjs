// An operator in a real browser bans a spammer. Arguments: the relay's address for browsers, the operator's secret key in hexadecimal,
// and optionally a folder for pictures of the pages.
import assert from 'node:assert/strict';
import { accessSync, constants } from 'node:fs';
import { delimiter, join } from 'node:path';
import WebSocket from 'ws';
import { chromium } from 'playwright-core';
import { npubEncode } from 'nostr-tools/nip19';
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure';
import { Relay, useWebSocketImplementation } from 'nostr-tools/relay';
import { hexToBytes } from 'nostr-tools/utils';

useWebSocketImplementation(WebSocket);

const [address, secret, pictures] = process.argv.slice(2);
const operator = hexToBytes(secret);
const now = Math.floor(Date.now() / 1000);
const relay = await Relay.connect(address.replace('http', 'ws'));
const sign = (key, kind, content, ago) =>
  finalizeEvent({ kind, content, tags: [], created_at: now - ago }, key);
const [friend, spammer] = [generateSecretKey(), generateSecretKey()];
await relay.publish(sign(friend, 0, JSON.stringify({ name: 'Ada' }), 3000));
await relay.publish(sign(friend, 1, 'The harbour is quiet this morning.', 2000));
await relay.publish(sign(spammer, 0, JSON.stringify({ name: 'Cheap watches' }), 900));
for (let ago = 0; ago < 25; ago += 1) await relay.publish(sign(spammer, 1, `Buy watches, offer ${ago}`, 60 * ago));

// Playwright needs the whole path.
const installed = (process.env.PATH ?? '').split(delimiter).map((folder) => join(folder, 'chromium')).find((path) => {
  try {
    accessSync(path, constants.X_OK);
    return true;
  } catch {
    return false;
  }
});
const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? installed,
  args: ['--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});
try {
  // A phone, with an extension that holds the operator's key (NIP-07).
  const context = await browser.newContext({ viewport: { width: 390, height: 844 }, colorScheme: 'light' });
  await context.exposeFunction('signAsOperator', (event) => finalizeEvent(event, operator));
  await context.addInitScript(() => {
    window.nostr = { signEvent: (event) => window.signAsOperator(event) };
  });
  const page = await context.newPage();
  const problems = [];
  page.on('pageerror', (error) => problems.push(error.message));
  page.on('console', (message) => message.type() === 'error' && problems.push(message.text()));
  const see = async (name) => {
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    assert.equal(overflow, 0, `${name} is wider than the screen`);
    if (pictures) await page.screenshot({ path: join(pictures, `${name}.png`), fullPage: true });
  };

  await page.goto(address);
  await see('landing');
  await page.goto(`${address}/admin`);
  await see('sign-in');
  problems.length = 0; // The answer to somebody who is not signed in has the status 401.
  await page.getByRole('button', { name: 'Sign in with your Nostr key' }).click();
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  await see('overview');
  await page.getByRole('link', { name: 'Cheap watches' }).click();
  await see('author');
  await page.getByLabel('Reason').fill('spam');
  await page.getByRole('button', { name: 'Ban and hide 26 events' }).click();
  await page.getByText('26 events hidden').waitFor();
  await see('banned');
  assert.equal(await page.getByText('0 events stored').count(), 1);
  await assert.rejects(relay.publish(sign(spammer, 1, 'Buy watches again', 0)), /blocked/);
  await page.getByRole('link', { name: 'Changes' }).click();
  await see('changes');
  await page.getByRole('button', { name: 'Undo' }).click();
  await page.getByText('26 events restored').waitFor();
  await relay.publish(sign(spammer, 1, 'I am sorry.', 0));
  await page.getByRole('link', { name: 'Settings' }).click();
  // Pressing Enter too early decides nothing, and a ban says first what it would hide.
  const authors = page.locator('form', { has: page.getByLabel('Authors', { exact: true }) });
  await authors.getByLabel('Authors').fill(npubEncode(getPublicKey(friend)));
  await authors.getByLabel('Reason').fill('my sister');
  await authors.getByLabel('Reason').press('Enter');
  assert.equal(await authors.getByLabel('Decision').evaluate((choice) => choice.validity.valueMissing), true);
  await authors.getByLabel('Decision').selectOption('Ban');
  await authors.getByLabel('Reason').press('Enter');
  await page.getByRole('button', { name: 'Ban and hide 2 events' }).waitFor();
  await see('confirmation');
  await page.getByRole('link', { name: 'Cancel' }).click();
  await relay.publish(sign(friend, 1, 'Still here.', 0));
  await page.getByLabel('Name', { exact: true }).fill('The harbour');
  await page.getByRole('button', { name: 'Save' }).first().click();
  await see('settings');
  await page.goto(address);
  await page.getByRole('heading', { name: 'The harbour' }).waitFor();
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
  relay.close();
}
