// Runs one client library against some relays, and prints the result of each step as JSON: a list with one object for each relay.
// Arguments: the name of a file in `libraries`, the user's secret key, and the relays' URLs. `program/client_libraries.rs` judges the results.
//
// Each file in `libraries` exports `connect(url, signer)`, which returns an object with `read(filter)`, `close()` and perhaps `publish(event)`.
// It uses its library as an app would, but with only this relay, and without the time-outs that would hide a missing `EOSE`.
import { finalizeEvent, getPublicKey } from 'nostr-tools/pure';
import { hexToBytes } from 'nostr-tools/utils';

const STEP_TIMEOUT_MS = 15_000;

const [library, secret, ...urls] = process.argv.slice(2);
const user = getPublicKey(hexToBytes(secret));
const signer = {
  secret,
  getPublicKey: async () => user,
  signEvent: async (template) => finalizeEvent({ created_at: Math.floor(Date.now() / 1000), ...template }, hexToBytes(secret)),
};

const { connect } = await import(`./libraries/${library}.mjs`);

const publish = (tags) => async (client) => {
  if (!client.publish) throw new Error('the library cannot publish');
  const event = await signer.signEvent({ kind: 7, tags, content: library });
  await client.publish(event);
  return [event.id];
};
const read = (filter) => async (client) => (await client.read(filter)).map((event) => event.content).sort();
const inbox = { kinds: [1, 1059], '#p': [user] };

const steps = {
  publish: [signer, publish([])],
  read: [signer, read({ kinds: [1] })],
  // A relay accepts a protected event (NIP-70) only from its authenticated author.
  signIn: [signer, publish([['-']])],
  messages: [signer, read({ kinds: [1059], '#p': [user] })],
  inbox: [signer, read(inbox)],
  anonymous: [undefined, read(inbox)],
};

// Each step has a new connection, so that its request is sent before the client has authenticated.
async function run(url, key, step) {
  let timer;
  const timeout = new Promise((_, reject) => {
    timer = setTimeout(() => reject(new Error('the step did not end')), STEP_TIMEOUT_MS);
  });
  const client = await connect(url, key);
  try {
    return await Promise.race([step(client), timeout]);
  } catch (error) {
    return String(error);
  } finally {
    clearTimeout(timer);
    await client.close();
  }
}

async function runAll(url) {
  const results = {};
  for (const [name, [key, step]] of Object.entries(steps)) results[name] = await run(url, key, step);
  return results;
}

const results = await Promise.all(urls.map(runAll));
// Some libraries leave timers running.
process.stdout.write(`\n${JSON.stringify(results)}\n`, () => process.exit());
