// Chromium inflates stored and live events, before and after it has authenticated.
import assert from 'node:assert/strict';
import { finalizeEvent, generateSecretKey } from 'nostr-tools/pure';
import { browser, tab } from './browser.mjs';

const url = process.argv[2];
const keys = [generateSecretKey(), generateSecretKey(), generateSecretKey()];
const texts = ['good morning ', 'доброе утро ', '東京に行く', '"\\\n🙂', 'q83vEjRWeJA+/', '0123456789abcdef'];
const events = Array.from({ length: 120 }, (_, n) => {
  const content = Array.from({ length: n % 17 === 0 ? 4000 : n }, (_, word) => texts[n % texts.length] + ((word * n) % 97)).join('');
  const { id, pubkey, created_at, kind, tags, sig } = finalizeEvent({ kind: 1, created_at: 1_700_000_000 + n, tags: [['t', `${n % 3}`]], content }, keys[n % 3]);
  return { id, pubkey, created_at, kind, tags, content, sig };
});

try {
  const page = await tab(url.replace('ws', 'http'), keys[0]);
  await page.goto('/healthz');
  const { extensions, answers, live } = await page.evaluate(async ({ url, events }) => {
    const socket = new WebSocket(url);
    const [live, answers, waiting] = [[], [], {}];
    const next = (type) => new Promise((resolve, reject) => ([waiting[type], socket.onclose] = [resolve, reject]));
    const ask = (type, ...message) => (socket.send(JSON.stringify(message)), next(type));
    socket.onmessage = ({ data }) => {
      const [type, name, event] = JSON.parse(data);
      if (type === 'EVENT') (name === 'live' ? live : answers.at(-1)).push(event);
      waiting[type === 'EVENT' ? name : type]?.(name);
    };
    const challenge = await next('AUTH');
    await ask('EOSE', 'REQ', 'live', {});
    for (const [n, event] of events.entries()) {
      await ask('live', 'EVENT', event);
      answers.push([]);
      await ask('EOSE', 'REQ', 'stored', { until: event.created_at, limit: 8 });
      if (n !== events.length / 2) continue;
      const tags = [['relay', url], ['challenge', challenge]];
      await ask('OK', 'AUTH', await window.nostr.signEvent({ kind: 22242, created_at: Math.floor(Date.now() / 1000), tags, content: '' }));
    }
    return { extensions: socket.extensions, answers, live };
  }, { url, events });
  assert.equal(extensions, 'permessage-deflate; client_no_context_takeover');
  assert.deepEqual(live, events);
  assert.deepEqual(answers, events.map((_, n) => events.slice(0, n + 1).reverse().slice(0, 8)));
} finally {
  await browser.close();
}
