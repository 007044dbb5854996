// An operator finds out why order 1002 does not move, and repairs the order that holds it up. The pages refresh themselves.
import assert from 'node:assert/strict';
import { browser, problems, see, tab } from './browser.mjs';

const link = process.argv[2];
const page = await tab(new URL(link).origin);
const shows = (text) => page.getByText(text).first().waitFor();
const follow = (name) => page.getByRole('link', { name, exact: true }).first().click();
const press = (name) => page.getByRole('button', { name, exact: true }).first().click();

async function find(text) {
  await page.goto('/');
  await page.getByRole('searchbox').fill(text);
  await press('Search');
}

async function send(value, button) {
  await page.getByLabel('Value for approval').fill(value);
  await press(button);
}

try {
  await page.goto(link);
  await see(page, 'jobs-overview');
  await find('1002');
  await shows('<b>fragile</b>');
  await see(page, 'jobs-search');
  await follow('2');
  await shows('Waits for a place of the serial key "ada"');
  await follow('1');
  await shows('Waits for the signal "approval"');
  await see(page, 'jobs-waiting');

  await send('"yes"', 'Signal');
  await shows('cannot be read');
  await see(page, 'jobs-unreadable');
  await send('true', 'Correct');
  await page.goto('/?queue=orders&job=2');
  await shows('is blocked until you redrive or delete the dead job');
  await follow('Cancel…');
  await press('Cancel the job');
  await page.goto('/?queue=orders&job=1');
  await press('Retry');

  await shows('1 of 2 children are dead');
  await see(page, 'jobs-parent');
  await follow('Job 4 in parcels');
  await shows('the label printer is offline');
  await press('Retry');
  await page.locator('.badge', { hasText: 'done' }).waitFor();
  await follow('Job 1 in orders');
  await shows('label-4');
  await page.getByRole('link', { name: 'Retry from here…' }).last().click();
  await see(page, 'jobs-question');
  await press('Retry from this step');
  await shows('Sleeps in "cool-off"');
  await press('Run now');
  await page.locator('.badge', { hasText: 'done' }).waitFor();
  await see(page, 'jobs-done');

  await follow('Queue orders');
  await page.getByText('Edit limits and retention').click();
  await page.getByLabel('Jobs at a time').fill('5');
  await see(page, 'jobs-queue');
  await press('Save');
  await shows(/5 at a time/);
  assert.deepEqual(problems, []);
} catch (error) {
  console.error(await page.locator('body').innerText());
  throw error;
} finally {
  await browser.close();
}
