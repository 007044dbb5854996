// The people in the stores that ../fixtures/write makes. Each secret key repeats one byte.
//
//   publish URL   sends their events to a relay
//   spammer       prints the key to ban
//   late          prints one more question
import { finalizeEvent, getPublicKey } from 'nostr-tools/pure';
import { Relay, useWebSocketImplementation } from 'nostr-tools/relay';
import WebSocket from 'ws';

const [admin, moderator, removed, spammer] = [1, 2, 3, 4].map((byte) => new Uint8Array(32).fill(byte));
const sign = (key, kind, tags, content = '') =>
  finalizeEvent({ kind, tags, content, created_at: Math.floor(Date.now() / 1000) }, key);

async function publish(url) {
  useWebSocketImplementation(WebSocket);
  const relay = await Relay.connect(url);
  const room = ['h', 'pond'];
  const deleted = sign(removed, 9, [room], 'deleted');
  for (const event of [
    sign(admin, 28934, [['claim', 'welcome']]),
    sign(admin, 9007, [room, ['name', 'Pond'], ['private'], ['restricted'], ['closed']]),
    sign(admin, 9000, [room, ['p', getPublicKey(moderator), 'moderator'], ['p', getPublicKey(removed)]]),
    sign(admin, 9009, [room, ['code', 'lily']]),
    sign(moderator, 9, [room], 'kept'),
    deleted,
    sign(moderator, 9005, [room, ['e', deleted.id]]),
    sign(moderator, 9001, [room, ['p', getPublicKey(removed)]]),
    sign(spammer, 1, [['t', 'offer']], 'note'),
    sign(spammer, 30023, [['t', 'offer'], ['d', 'sale']], 'article'),
    sign(admin, 1, [['t', 'question']], 'answered'),
  ]) {
    await relay.publish(event);
  }
  relay.close();
}

const [command, url] = process.argv.slice(2);
await {
  publish: () => publish(url),
  spammer: () => console.log(getPublicKey(spammer)),
  late: () => console.log(JSON.stringify(sign(admin, 1, [['t', 'question']], 'late'))),
}[command]();
