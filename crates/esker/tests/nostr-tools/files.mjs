// In Chromium: a video plays, no uploaded file runs a script on the console's origin, and an operator deals with reports.
import assert from 'node:assert/strict';
import { BlossomClient } from 'nostr-tools/nipb7';
import { finalizeEvent } from 'nostr-tools/pure';
import { PlainKeySigner } from 'nostr-tools/signer';
import { browser, problems, see, tab } from './browser.mjs';

const origin = `http://${process.argv[2]}`;
const key = new Uint8Array(32).fill(7);
const client = new BlossomClient(origin, new PlainKeySigner(key));
const upload = (bytes, type) => client.uploadBlob(new Blob([bytes], { type }));
const page = await tab(origin, key);

await page.goto('/admin');
await page.getByRole('button', { name: 'Sign in with your Nostr key' }).click();
await page.getByRole('link', { name: 'Files' }).click();
await page.getByText('No files yet.').waitFor();

const [picture, video] = await page.evaluate(async () => {
  const canvas = Object.assign(window.document.createElement('canvas'), { width: 64, height: 48 });
  const recorder = new window.MediaRecorder(canvas.captureStream(), { mimeType: 'video/webm' });
  const parts = [];
  const painter = setInterval(() => canvas.getContext('2d').fillRect(parts.length, 0, 9, 9), 20);
  await new Promise((resolve) => {
    recorder.ondataavailable = ({ data }) => data.size && parts.push(data) === 4 && recorder.stop();
    recorder.onstop = resolve;
    recorder.start(100);
  });
  clearInterval(painter);
  const files = [await new Promise((resolve) => canvas.toBlob(resolve)), new Blob(parts)];
  return Promise.all(files.map(async (file) => [...new Uint8Array(await file.arrayBuffer())]));
});
const shown = await upload(Buffer.from(picture), 'image/png');
await page.goto(shown.url);
assert.equal(await page.locator('img').evaluate((image) => image.naturalWidth), 64);
await page.goto((await upload(Buffer.from(video), 'video/webm')).url);
await page.locator('video').evaluate((player) => ((player.muted = true), player.play()));
await page.waitForFunction(() => document.querySelector('video').currentTime > 0);

const script = 'localStorage.ran = 1';
const svg = `<svg xmlns="http://www.w3.org/2000/svg"><script>${script}</script></svg>`;
const html = `<html><script>${script}</script></html>`;
for (const [index, [text, type]] of [[svg, 'image/svg+xml'], [svg, 'text/xml'], [html, 'text/html'], [html, 'image/png'], [html, 'video/mp4'], [html, '']].entries()) {
  const { url, sha256 } = await upload(text + ' '.repeat(index), type);
  for (const link of [url, `/admin/files/${sha256}`]) {
    await Promise.all([page.waitForEvent('download'), assert.rejects(page.goto(link))]);
  }
}
await page.goto('/admin/files');
await assert.rejects(page.addScriptTag({ url: (await upload(script, 'text/javascript')).url }));
assert.equal(await page.evaluate(() => window.localStorage.ran), undefined);

const harmless = await upload('harmless', 'text/plain');
for (const [{ sha256 }, content] of [[shown, '<b>stolen</b>'], [harmless, 'dull']]) {
  const report = finalizeEvent({ kind: 1984, created_at: Math.floor(Date.now() / 1000), tags: [['x', sha256, 'other']], content }, key);
  assert.equal((await fetch(`${origin}/report`, { method: 'PUT', body: JSON.stringify(report) })).status, 200);
}
await page.reload();
await see(page, 'files');
await page.locator('section', { hasText: '<b>stolen</b>' }).getByRole('button', { name: 'Remove the file' }).click();
await page.getByRole('button', { name: 'Undo' }).waitFor();
assert.equal((await fetch(shown.url)).status, 404);
await page.getByRole('button', { name: 'Undo' }).click();
await page.locator('section', { hasText: 'dull' }).getByRole('button', { name: 'Dismiss' }).click();
await page.getByText('dull').waitFor({ state: 'detached' });
assert.deepEqual([(await fetch(shown.url)).status, (await fetch(harmless.url)).status], [200, 200]);
assert.deepEqual(problems.filter((problem) => !problem.startsWith('data:')), []);
await browser.close();
