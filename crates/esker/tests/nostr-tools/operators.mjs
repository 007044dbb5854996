// Two operators use the console at once, each on one of the `nodes`. The second has a phone.
import assert from 'node:assert/strict';
import { npubEncode } from 'nostr-tools/nip19';
import { BlossomClient } from 'nostr-tools/nipb7';
import { finalizeEvent, generateSecretKey, getPublicKey } from 'nostr-tools/pure';
import { Relay } from 'nostr-tools/relay';
import { PlainKeySigner } from 'nostr-tools/signer';
import { tab } from './browser.mjs';
import { PHONE, button, delayAnswers, esker, follow, press, runSteps, see, setup, shows } from './steps.mjs';

const origins = setup.nodes.map(({ address }) => `http://${address}`);
const [olga, otto] = [7, 8].map((byte) => new Uint8Array(32).fill(byte));
const [ada, ben, troll] = Array.from({ length: 3 }, generateSecretKey);
const [page, phone] = [await tab(origins[0], olga), await tab(origins[1], otto)];
const relay = await Relay.connect(origins[0].replace('http', 'ws'));
relay.publishTimeout = 120_000;

async function send(key, kind, content, ...tags) {
  const event = finalizeEvent({ kind, content, tags, created_at: Math.floor(Date.now() / 1000) }, key);
  await relay.publish(event);
  return event;
}

const card = (hasText) => page.locator('section', { hasText });
const pageOf = (key) => `/admin/author/${getPublicKey(key)}`;

/** Reloads a page until the leader has caught up. */
async function comesToShow(session, text) {
  await session.waitForLoadState();
  const deadline = Date.now() + 120_000;
  while (!(await session.getByText(text).count())) {
    assert.ok(Date.now() < deadline, `the page never showed ${text}`);
    await session.reload();
  }
}

/** Makes the extension fail in each way, and then leaves it working. */
async function failToSign(session, label) {
  for (const [failure, message] of [
    ['nothing', 'has not signed the request'],
    ['refusal', 'has refused to sign: Not now'],
    ['silent refusal', 'has not signed the request'],
  ]) {
    await session.evaluate((failure) => {
      const error = failure === 'refusal' ? new Error('Not now') : undefined;
      window.nostr.signEvent = () => (failure === 'nothing' ? Promise.resolve() : Promise.reject(error));
    }, failure);
    await press(session, label);
    await shows(session, message);
  }
  // The extension never answers, and the page's minute passes at once.
  const unanswered = await session.evaluateHandle(() => {
    const real = window.setTimeout;
    window.nostr.signEvent = () => new Promise(() => {});
    window.setTimeout = (callback, delay) => real(callback, delay === 60_000 ? 0 : delay);
    document.querySelector('[data-problem]').textContent = '';
    return () => (window.setTimeout = real);
  });
  await press(session, label);
  await shows(session, 'has not signed the request');
  await unanswered.evaluate((restore) => void restore());
  await see(session, 'signer-failed');
  await session.evaluate(() => (window.nostr.signEvent = (event) => window.signWithKey(event)));
}

async function signIn() {
  for (const [key, name] of [[olga, 'Olga'], [otto, 'Otto'], [ada, 'Ada'], [ben, 'Ben'], [troll, 'Larry']]) {
    await send(key, 0, JSON.stringify({ name }));
  }
  await page.goto('/admin');
  await failToSign(page, 'Sign in with your Nostr key');
  await press(page, 'Sign in with your Nostr key');

  const link = (await esker('admin', '--url', origins[1], '--for', getPublicKey(otto))).trim();
  for (const method of ['HEAD', 'GET']) assert.equal((await fetch(link, { method })).status, 200);
  await phone.setViewportSize(PHONE);
  await phone.goto(link, { waitUntil: 'commit' });
  for (const session of [page, phone]) await session.getByRole('heading', { name: 'Overview' }).waitFor();
}

async function bothRemoveTheSameEvents() {
  const spammer = generateSecretKey();
  for (const number of [1, 2, 3]) await send(spammer, 1, `Win coins ${number}`);
  for (const session of [page, phone]) {
    await session.goto(pageOf(spammer));
    await session.getByLabel('Select all 3').check();
    await press(session, 'Remove events…');
    await shows(session, 'Remove 3 events?');
  }

  // The answer is slow, so the operator presses Enter again.
  const posts = await delayAnswers(page, 'POST');
  await page.getByLabel('Reason').focus();
  await page.keyboard.press('Enter');
  await posts.arrived;
  await page.keyboard.press('Enter');
  posts.release();
  await shows(page, /Olga.* banned 3 events/);
  assert.equal(posts.requests, 1);
  await page.unrouteAll();

  await press(phone, 'Remove 3 events');
  await shows(phone, 'Nothing was changed: this was done already.');
  await see(phone, 'done-already');
  await phone.goto('/admin/changes');
  assert.equal(await phone.getByRole('button', { name: 'Undo' }).count(), 1);
  await press(phone, 'Undo');
  await shows(phone, 'lifted the ban on 3 events');
  await comesToShow(phone, '3 events restored');
  await press(page, 'Undo');
  await shows(page, 'this was undone already');
  assert.equal(await relay.count([{ authors: [getPublicKey(spammer)] }], {}), 3);
}

async function eachReportedThingIsJudged() {
  await esker('allow', getPublicKey(troll));
  await page.goto(pageOf(troll));
  const file = await new BlossomClient(origins[0], new PlainKeySigner(troll)).uploadBlob(new Blob(['rude'], { type: 'text/plain' }));
  const notes = [await send(troll, 1, 'first insult'), await send(troll, 1, 'second insult')];
  await send(ada, 1984, 'All of it.', ...notes.map(({ id }) => ['e', id, 'profanity']), ['p', getPublicKey(troll)], ['x', file.sha256, 'other']);

  await page.goto('/admin');
  await shows(page, 'Open reports: 2 events, 1 file');
  await follow(page, 'Open reports');
  await see(page, 'reports-of-files');
  await press(card('first insult'), 'Dismiss');
  await shows(page, /dismissed 1 report/);
  assert.deepEqual([await card('first insult').count(), await card('second insult').count(), await card('A file, reported').count()], [0, 1, 1]);
  await send(troll, 5, '', ['e', notes[1].id]);
  await page.reload();
  assert.match(await card('A person, reported').innerText(), /Larry.*All of it.*an event that is deleted/s);

  await page.goto(pageOf(troll));
  await button(page, 'Ban and hide 2 events and 1 file…').waitFor();
  await see(page, 'uploader');
  await page.getByRole('searchbox').fill(file.url);
  await press(page, 'Find');
  await press(page, 'Remove the file');
  await shows(page, /banned the file/);
  assert.equal((await fetch(file.url)).status, 404);
  await see(page, 'file');
  await follow(page, 'Changes');
  await comesToShow(page, /1 file hidden\. It can be restored for/);
  await see(page, 'file-changes');
  await follow(page, 'Files');
  await see(page, 'files-hidden');
  await follow(page, 'Changes');
  await press(page, 'Delete forever…');
  await press(page, 'Delete 1 file forever');
  await shows(page, 'purged');
  await comesToShow(page, '1 file deleted');
}

async function whatIsGrantedIsTakenAway() {
  await send(ada, 9007, '', ['h', 'rowing'], ['name', 'Rowing club'], ['private']);
  await page.goto('/admin/rooms');
  await see(page, 'rooms-with-ids');
  await page.getByRole('link', { name: 'Rowing club rowing' }).click();
  await page.getByLabel('Public key').fill(npubEncode(getPublicKey(ben)));
  await press(page, 'Add to the room');
  await shows(page, 'Ben is now in the room as member.');
  await see(page, 'room-members');
  await phone.goto('/admin/rooms?id=rowing');
  for (const [session, notice] of [[phone, 'Removed Ben from the room.'], [page, 'Ben has left the room already']]) {
    await press(session.getByRole('listitem').filter({ hasText: 'Ben' }), 'Remove');
    await shows(session, notice);
  }

  await page.goto(pageOf(ben));
  await page.getByLabel('Role').selectOption('moderator');
  await press(page, 'Give the role');
  await shows(page, 'granted the role moderator');
  await see(page, 'role-given');
  assert.equal(await button(page, 'Make a member').count(), 0);
  await press(page, 'Take away moderator');
  await shows(page, 'revoked the role moderator');
  await button(page, 'Make a member').waitFor();
}

async function aMemberPastesAnInviteWithARole() {
  await esker('allow', getPublicKey(ben));
  await page.goto('/admin/invites');
  await page.getByLabel('Role').selectOption('moderator');
  await press(page, 'Create an invite');
  const link = await page.getByRole('status').locator('code').innerText();

  const guest = await tab(origins[0], ben);
  await guest.goto('/');
  await shows(guest, 'You need no invite');
  await see(guest, 'landing-open');
  await guest.getByLabel('Invite code').fill(link);
  await press(guest, 'Continue');
  await shows(guest, 'You are invited');
  await failToSign(guest, 'Join with your Nostr key');
  await press(guest, 'Join with your Nostr key');
  await shows(guest, 'You now have the role moderator.');
  await guest.close();
}

async function aFormKeepsOtherEditsAndWhatWasTyped() {
  for (const session of [page, phone]) await session.goto('/admin/settings');
  await phone.getByLabel('Name', { exact: true }).fill('The Pier');
  await press(phone, 'Save');
  await shows(phone, "set the relay's name");

  await page.getByLabel('Description', { exact: true }).fill('By the sea.');
  await page.getByLabel('Icon URL').fill('not a url');
  await press(page, 'Save');
  await shows(page, 'the icon must be a URL');
  await see(page, 'settings-refused');
  await page.getByLabel('Icon URL').fill('');
  await press(page, 'Save');
  await shows(page, "set the relay's description: By the sea.");
  await see(page, 'settings-saved');
  assert.equal(await page.getByLabel('Name', { exact: true }).inputValue(), 'The Pier');
}

async function theOverviewSaysWhyItIsStale() {
  relay.close();
  for (const session of [page, phone]) {
    await session.goto('/admin');
    await shows(session, 'Healthy');
  }
  const others = [await phone.context().newPage(), await phone.context().newPage()];
  await others[0].goto('/admin/work');
  await others[1].goto('/');
  const second = await page.context().newPage();
  await second.goto('/admin/members');
  await press(second, 'Sign out');
  await shows(second, "This page is for the relay's operators");
  await second.close();
  process.kill(setup.nodes[1].pid);

  for (const [session, reason] of [[page, 'Your session has ended.'], [phone, 'The server does not answer.']]) {
    await shows(session, reason);
    assert.equal(await session.getByText('Healthy', { exact: true }).count(), 0);
  }
  for (const session of others) await shows(session, 'The server does not answer.');
  await see(page, 'overview-stale');
}

try {
  await runSteps([
    signIn,
    bothRemoveTheSameEvents,
    eachReportedThingIsJudged,
    whatIsGrantedIsTakenAway,
    aMemberPastesAnInviteWithARole,
    aFormKeepsOtherEditsAndWhatWasTyped,
    theOverviewSaysWhyItIsStale,
  ]);
} finally {
  relay.close();
}
