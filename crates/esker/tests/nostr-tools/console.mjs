// An operator does the daily jobs in a real browser. Arguments: the URL of the node for clients, that of the node for browsers, the
// operator's secret key in hexadecimal, the file without which the relay's hook fails, and the checks:
// `all`, or `behaviour` without layout and accessibility.
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import WebSocket from 'ws';
import { npubEncode } from 'nostr-tools/nip19';
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure';
import { Relay } from 'nostr-tools/relay';
import { hexToBytes } from 'nostr-tools/utils';
import { browser, problems, see as checkPage, tab } from './browser.mjs';

const [clientsUrl, pagesUrl, secret, repaired, checks] = process.argv.slice(2);
const see = checks === 'behaviour' ? (page) => page.waitForLoadState() : checkPage;
const origin = pagesUrl.replace('ws', 'http');
const YEAR = 365 * 86_400;

/** A client that a proxy has passed on from this address. */
async function client(url, address) {
  class Proxied extends WebSocket {
    constructor(to) {
      super(to, { headers: { 'X-Forwarded-For': address } });
    }
  }
  const relay = await Relay.connect(url, { websocketImplementation: Proxied });
  relay.publishTimeout = 120_000;
  return relay;
}
const [relay, botnet] = [await client(clientsUrl, '192.0.2.1'), await client(pagesUrl, '203.0.113.7')];
async function send(key, kind, content, { tags = [], ago = 0, to = relay } = {}) {
  const event = finalizeEvent({ kind, content, tags, created_at: Math.floor(Date.now() / 1000) - ago }, key);
  await to.publish(event);
  return event;
}
async function person(name, about) {
  const key = name === 'Olga' ? hexToBytes(secret) : generateSecretKey();
  await send(key, 0, JSON.stringify({ name, about, picture: 'http://127.0.0.1:9/stranger.png' }), { ago: 40_000 });
  return key;
}
const [olga, ada, ben, troll] = [await person('Olga'), await person('Ada', 'I row.'), await person('Ben'), await person('Loud <b>Larry</b>')];
const [friend, bots] = [generateSecretKey(), Array.from({ length: 150 }, generateSecretKey)];
const note = await send(ada, 1, `The harbour is quiet this morning, nostr:${npubEncode(getPublicKey(ben))}!`, { ago: 9000 });
await send(ada, 30023, '# Tides\n\nTwice a day…', { tags: [['d', 'tides'], ['title', 'On tides'], ['summary', 'Why the sea moves.']], ago: 20_000 });
await send(ada, 7, '+', { tags: [['e', note.id], ['p', note.pubkey]], ago: 50 });
await send(ben, 1, 'Two tickets, please.', { tags: [['t', 'order']] });
await send(ada, 9007, '', { tags: [['h', 'rowing']] });
await send(ada, 9002, '', { tags: [['h', 'rowing'], ['name', 'Rowing club'], ['about', 'Sundays at nine.'], ['closed']] });
await send(ada, 9, 'Who takes the oars?', { tags: [['h', 'rowing']] });
const insult = await send(troll, 1, 'All rowers are barnacles.');
for (const [key, comment] of [[ada, 'Rude again.'], [ben, '']]) {
  await send(key, 1984, comment, { tags: [['e', insult.id, 'profanity'], ['p', insult.pubkey]] });
}
await send(ben, 1984, 'He is not the real Larry.', { tags: [['p', insult.pubkey, 'impersonation']] });
const spam = (key, index) => send(key, 1, `Win free coins at coins.example/r${index}, offer ${index}`, { ago: YEAR + index, to: botnet });
await Promise.all(bots.map(spam));

const page = await tab(origin, olga);
const press = (name, on = page) => on.getByRole('button', { name, exact: true }).first().click();
const follow = (name, on = page) => on.getByRole('link', { name }).first().click();
const open = (section, on = page) => on.getByRole('navigation', { name: 'Sections' }).getByRole('link', { name: section }).click();
/** Waits for a text, and then for the rest of its page and the script. */
async function shows(text, on = page) {
  await on.getByText(text).first().waitFor();
  await on.waitForLoadState();
}
/** Reloads the page until the leader or another node has caught up. */
async function comesToShow(text) {
  await page.waitForLoadState();
  const deadline = Date.now() + 120_000;
  while (!(await page.getByText(text).count())) {
    if (Date.now() > deadline) assert.fail(`the page never showed "${text}":\n${await page.getByRole('main').innerText()}`);
    await page.reload();
  }
}
const stored = (filter) => relay.count([filter], {});

async function signIn() {
  await page.goto('/');
  await see(page, 'landing');
  await follow('Sign in as an operator');
  await see(page, 'sign-in');
  await press('Sign in with your Nostr key');
  await page.getByRole('heading', { name: 'Overview' }).waitFor();
  assert.match(await page.getByRole('banner').innerText(), /The Harbour.*Olga/s);
  assert.equal(await page.locator('[aria-current=page]').innerText(), 'Overview');
}

async function removeAWaveAndUndoIt() {
  await comesToShow('Review 153 new keys');
  await see(page, 'overview');
  assert.match(await page.locator('section', { hasText: 'Busy addresses' }).innerText(), /203\.0\.113\.7\s+150 events by 150 keys/);
  // The operator is faster than the page's script.
  let holdScript;
  const script = new Promise((resolve) => (holdScript = resolve));
  await page.route('/page.js', holdScript);
  await follow('150 events by 150 keys', page.locator('section', { hasText: 'Repeated content' }));
  // By keyboard.
  await page.getByLabel('Select all 150').focus();
  await page.keyboard.press('Space');
  await (await script).continue();
  await page.waitForLoadState();
  await page.unroute('/page.js');
  const selected = page.locator('input[name=entry]:checked');
  assert.equal(await selected.count(), 150);
  for (const expected of [0, 150]) {
    await page.keyboard.press('Space');
    assert.equal(await selected.count(), expected);
  }
  await see(page, 'wave');
  for (const key of ['Tab', 'Tab', 'Enter']) await page.keyboard.press(key);
  await page.getByRole('heading', { name: 'Ban 150 authors?' }).waitFor();
  await see(page, 'ban-question');
  await page.getByLabel('Reason').fill('coin spam');
  await press('Ban and hide 150 events');
  await comesToShow('150 events hidden');
  await see(page, 'banned');
  assert.equal(await stored({ authors: bots.map(getPublicKey) }), 0);
  await assert.rejects(spam(bots[149], 200), /blocked/);
  await open('Changes');
  await shows(/Olga.* banned 150 authors: coin spam/);
  await see(page, 'changes');
  await press('Undo');
  await comesToShow('150 events restored');
  assert.equal(await stored({ authors: bots.map(getPublicKey) }), 150);
}

async function banAWord() {
  await open('Settings');
  await page.waitForLoadState();
  const words = page.locator('#word');
  await words.getByLabel('New word').fill('Free coins');
  // Pressing Enter too early decides nothing.
  await words.getByLabel('Reason').press('Enter');
  assert.equal(await words.getByLabel('Decision').evaluate((choice) => choice.validity.valueMissing), true);
  await words.getByLabel('Decision').selectOption('Ban');
  await press('Add', words);
  await shows('It occurs in 150 of the latest');
  await see(page, 'word-question');
  await press('Ban this word');
  await shows(/banned the word/);
  assert.match(await words.innerText(), /free coins.*Olga.*casino.*esker\.toml:6/s);
  await see(page, 'settings');
  await assert.rejects(spam(generateSecretKey(), 1), /`free coins`/);
}

async function handleReports() {
  await open('Reports');
  await see(page, 'reports');
  const [event, about] = ['An event, reported by 2 keys', 'A person, reported by 1 key'].map((hasText) => page.locator('section', { hasText }));
  assert.match(await event.innerText(), /profanity × 2.*Loud <b>Larry<\/b>.*barnacles.*Ada.*Rude again/s);
  assert.match(await about.innerText(), /impersonation.*Larry.*Ben.*not the real Larry/s);
  await press('Remove the event', event);
  await comesToShow('1 event hidden');
  await press('Dismiss', about);
  await shows('No reports are open.');
}

async function lookAround() {
  await page.getByRole('searchbox').fill(npubEncode(getPublicKey(ada)));
  await press('Find');
  await page.getByRole('heading', { name: 'Ada' }).waitFor();
  for (const text of ['I row.', 'On tides', 'Likes an event by', 'quiet this morning, @Ben!']) await shows(text);
  assert.doesNotMatch(await page.getByRole('main').innerText(), /"name"/);
  await see(page, 'author');
  await follow('Article');
  await shows('Twice a day');
  await see(page, 'event');
  await page.getByRole('searchbox').fill('harbour');
  await press('Find');
  await comesToShow('quiet this morning');
  await see(page, 'search');
  await open('Rooms');
  await see(page, 'rooms');
  await follow('Rowing club');
  await shows('Who takes the oars?');
  await see(page, 'room');
  await page.goto('/admin/author/npub1wrong');
  await see(page, 'problem');
}

async function inviteAFriend() {
  await open('Settings');
  await press('Let only members write…');
  await press('Let only members write');
  await shows('Only members may write');
  await assert.rejects(send(friend, 0, '{"name":"Finn"}', { to: botnet }), /blocked/);
  await open('Invites');
  await press('Create an invite');
  const link = await page.getByRole('status').locator('code').innerText();
  await see(page, 'invites');
  const [guest, second] = [await tab(origin, friend), await tab(origin, generateSecretKey())];
  await guest.goto(link);
  await see(guest, 'join');
  await press('Join with your Nostr key', guest);
  await shows('Welcome.', guest);
  await see(guest, 'joined');
  await send(friend, 0, '{"name":"Finn"}', { to: botnet });
  await second.goto(link);
  await press('Join with your Nostr key', second);
  await shows('This invite code is used up.', second);
  return guest;
}

async function appointAModerator(guest) {
  await open('Members');
  await follow('Finn');
  await page.getByLabel('Role').selectOption('moderator');
  await press('Give the role');
  await shows(/granted the role moderator to .*Finn/);
  await open('Members');
  await see(page, 'members');
  await guest.goto('/admin');
  await press('Sign in with your Nostr key', guest);
  await guest.getByRole('heading', { name: 'Overview' }).waitFor();
  await guest.goto(`/admin/author/${insult.pubkey}`);
  await press('Ban and hide 1 event', guest);
  await shows(/banned .*Larry/, guest);
  await open('Changes');
  await shows(/Finn.* banned .*Larry/);
}

async function retryAFailedDelivery() {
  await open('Work');
  await comesToShow('has dead jobs');
  await comesToShow('downloads events; up to date');
  await see(page, 'work');
  await follow('0 running, 1 dead');
  await see(page, 'queue');
  await page.locator('tbody a').first().click();
  await shows('the printer is offline');
  await see(page, 'job');
  writeFileSync(repaired, '');
  const answer = new Promise((onevent) => relay.subscribe([{ '#t': ['printed'] }], { onevent }));
  await page.goBack();
  await press('Retry');
  assert.equal((await answer).content, 'Printed.');
  await open('Work');
  await comesToShow('0 ready, 0 scheduled, 0 running, 0 dead');
}

try {
  await signIn();
  await removeAWaveAndUndoIt();
  await banAWord();
  await handleReports();
  await lookAround();
  await appointAModerator(await inviteAFriend());
  await retryAFailedDelivery();
  assert.deepEqual(problems, []);
  console.log('all steps passed');
} finally {
  await browser.close();
  relay.close();
  botnet.close();
}
