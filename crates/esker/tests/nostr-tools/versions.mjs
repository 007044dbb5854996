// A client overwrites a follow list, and its owner restores it in a browser. The arguments are the relay's URL and her secret key.
import assert from 'node:assert/strict';
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure';
import { SimplePool } from 'nostr-tools/pool';
import { hexToBytes } from 'nostr-tools/utils';
import { browser, problems, see, tab } from './browser.mjs';

const [url, hex] = process.argv.slice(2);
const secret = hexToBytes(hex);
const origin = new URL(url.replace('ws', 'http')).origin;
const now = Math.floor(Date.now() / 1000);
const pool = new SimplePool();
const onauth = async (template) => finalizeEvent(template, secret);
const publish = (tags, content, created_at) =>
  Promise.all(pool.publish([url], finalizeEvent({ kind: 3, tags, content, created_at }, secret), { onauth }));

const follows = Array.from({ length: 1204 }, (_, number) => ['p', number.toString(16).padStart(64, '0'), '', `"Zoë" <${number}>`]);
await publish(follows, '{"a":"&amp;"}', now - 60);
// This client's clock is ahead.
await publish(follows.slice(0, 3), '', now + 60);

const stranger = await tab(origin, generateSecretKey());
await stranger.goto('/versions');
await stranger.getByRole('button', { name: 'Show my versions' }).click();
await stranger.getByText('is not an allowed author').waitFor();

const page = await tab(origin, secret);
await page.goto('/');
await page.getByRole('link', { name: 'Restore your profile or a list' }).click();
await page.getByRole('button', { name: 'Show my versions' }).click();
await page.getByText('1,204 → 3 follows').waitFor();
await see(page, 'versions');
await page.getByRole('button', { name: 'Restore' }).click();
await page.getByText('3 → 1,204 follows').waitFor();

const [list, ...others] = await pool.querySync([url], { kinds: [3], authors: [getPublicKey(secret)] });
assert.deepEqual([list.tags, list.content, others], [follows, '{"a":"&amp;"}', []]);
assert.deepEqual(problems, []);
pool.destroy();
await browser.close();
console.log('all steps passed');
