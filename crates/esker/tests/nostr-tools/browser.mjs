// Chromium, with people whose keys are in an extension (NIP-07), and the checks that every page must pass.
import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { delimiter, join } from 'node:path';
import axe from 'axe-core';
import { finalizeEvent } from 'nostr-tools/pure';
import { chromium } from 'playwright-core';

// Playwright needs the whole path.
const installed = process.env.PATH.split(delimiter).map((folder) => join(folder, 'chromium')).find(existsSync);
const pictures = process.env.ESKER_TEST_PICTURES;
const SCREENS = [['phone', { width: 375, height: 812 }], ['desktop', { width: 1280, height: 800 }]];

export const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM ?? installed,
  args: ['--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});

/** Script errors, and requests to other servers. */
export const problems = [];

/** A tab of the person with this key, who visits the relay at this origin. */
export async function tab(origin, key) {
  const context = await browser.newContext({ baseURL: origin });
  context.setDefaultTimeout(120_000);
  await context.exposeFunction('signWithKey', (event) => finalizeEvent(event, key));
  await context.addInitScript(() => (window.nostr = { signEvent: (event) => window.signWithKey(event) }));
  const page = await context.newPage();
  page.on('pageerror', (error) => problems.push(error.message));
  page.on('console', (message) => /Content Security Policy/.test(message.text()) && problems.push(message.text()));
  page.on('request', (request) => request.url().startsWith(origin) || problems.push(request.url()));
  return page;
}

/** Checks the page at both widths, of which one is light and the other dark, by turns. */
let turn = 0;
export async function see(page, name) {
  await page.waitForLoadState();
  await page.evaluate(axe.source);
  turn += 1;
  for (const [index, [screen, size]] of SCREENS.entries()) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme: (turn + index) % 2 ? 'light' : 'dark' });
    const overflow = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
    assert.equal(overflow, 0, `${name} is wider than a ${screen}`);
    if (pictures) await page.screenshot({ path: join(pictures, `${name}-${screen}.png`), fullPage: true });
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
    const found = violations.map(({ id, impact, nodes }) => `${impact} ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`);
    assert.deepEqual(found, [], `${name} on a ${screen}: ${found.join('\n')}`);
  }
}
