// What the scripts of `pages.rs` share. Their argument is a JSON object with the `program`, its `folder` and its `store`.
import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { promisify } from 'node:util';
import { browser, problems, see as checkPage } from './browser.mjs';

export const setup = JSON.parse(process.argv[2]);
export const PHONE = { width: 375, height: 812 };

const options = { cwd: setup.folder, env: { ...process.env, ESKER_STORE: setup.store, ESKER_PROGRAM: setup.program } };
const children = [];

/** Runs a command, and returns its output. */
export async function esker(...args) {
  return (await promisify(execFile)(setup.program, args.map(String), options)).stdout;
}

/** Starts a process that ends with the script. */
export function start(program, ...args) {
  const child = spawn(program, args, { ...options, stdio: ['ignore', 'pipe', 'ignore'] });
  children.push(child);
  return child;
}

export const button = (on, name) => on.getByRole('button', { name, exact: true }).first();
export const press = (on, name) => button(on, name).click();
export const follow = (on, name) => on.getByRole('link', { name, exact: true }).first().click();

/** Waits for a text, and then for the rest of its page and the script. */
export async function shows(page, text) {
  await page.getByText(text).filter({ visible: true }).first().waitFor();
  await page.waitForLoadState();
}

/** Checks the layout and the accessibility in a thorough run, and for screenshots. */
export async function see(page, name) {
  if (!setup.checksLayout && !process.env.ESKER_TEST_PICTURES) return;
  const size = page.viewportSize();
  await checkPage(page, name);
  await page.setViewportSize(size);
}

/** Holds back the answers to a page's requests with this method. The result counts them, and `release` lets them through. */
export async function delayAnswers(page, method) {
  const released = Promise.withResolvers();
  const arrived = Promise.withResolvers();
  const delayed = { requests: 0, arrived: arrived.promise, release: released.resolve };
  await page.route('**', async (route) => {
    if (route.request().method() === method) {
      delayed.requests += 1;
      arrived.resolve();
      await released.promise;
    }
    await route.fallback();
  });
  return delayed;
}

export async function runSteps(steps) {
  try {
    for (const step of steps) await step();
    assert.deepEqual(problems, []);
    console.log('all steps passed');
  } catch (error) {
    for (const page of browser.contexts().flatMap((context) => context.pages())) {
      console.error(`--- ${page.url()}\n${await page.locator('body').innerText()}`);
    }
    console.error(problems);
    throw error;
  } finally {
    await browser.close();
    for (const child of children) child.kill();
  }
}
