// Back buttons and double clicks in a real browser. Arguments: the name of a step, and a link from `esker admin`.
import assert from 'node:assert/strict';
import { generateSecretKey, getPublicKey } from 'nostr-tools/pure';
import { browser, problems, tab } from './browser.mjs';

const [step, link] = process.argv.slice(2);
const page = await tab(new URL(link).origin, generateSecretKey());
const button = (name, on = page) => on.getByRole('button', { name, exact: true });

async function askForABan() {
  await page.goto('/admin/settings');
  const authors = page.locator('#author');
  await authors.getByLabel('New author').fill(getPublicKey(generateSecretKey()));
  await authors.getByLabel('Decision').selectOption('Ban');
  await button('Add', authors).click();
  await page.getByRole('heading', { name: 'Ban this author?' }).waitFor();
  await page.waitForLoadState();
  return button('Ban and hide 0 events');
}

const steps = {
  async goBack() {
    await (await askForABan()).click();
    await page.waitForURL(/done=/);
    await page.goBack();
    assert.equal(await page.locator('h1').innerText(), 'Settings');
  },

  async doubleClickAForm() {
    const ban = await askForABan();
    // The page stays, as it does while the relay is slow to answer.
    await page.evaluate(() => {
      window.sent = 0;
      document.addEventListener('submit', (submit) => {
        submit.preventDefault();
        window.sent += 1;
      });
    });
    await ban.dblclick();
    assert.equal(await page.evaluate(() => window.sent), 1);
  },

  async doubleClickJoin() {
    await page.goto('/admin/invites');
    await button('Create an invite').click();
    await page.goto(await page.getByRole('status').locator('code').innerText());
    // The extension waits for the user's consent.
    await page.evaluate(() => {
      window.prompts = [];
      window.nostr.signEvent = (event) => new Promise((resolve) => window.prompts.push(() => resolve(window.signWithKey(event))));
    });
    await button('Join with your Nostr key').dblclick();
    assert.equal(await page.evaluate(() => window.prompts.length), 1);
    await page.evaluate(() => window.prompts[0]());
    await page.getByText('Welcome.').waitFor();
  },
};

try {
  await page.goto(link, { waitUntil: 'commit' });
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  await steps[step]();
  assert.deepEqual(problems, []);
} finally {
  await browser.close();
}
