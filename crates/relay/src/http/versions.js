// The script of `/versions`. It signs through `page.js`, which runs first.
/* global sign */

const show = document.querySelector('[data-show-versions]');
const versions = document.querySelector('[data-versions]');
const problem = document.querySelector('[data-problem]');
const restored = document.querySelector('[data-restored]');

const now = () => Math.floor(Date.now() / 1000);

async function load() {
  const url = new URL('/versions', location.href).href;
  const request = await sign({ kind: 27235, tags: [['u', url], ['method', 'POST'], ['nonce', String(Math.random())]] });
  const answer = await fetch(url, { method: 'POST', headers: { authorization: 'Nostr ' + btoa(JSON.stringify(request)) } });
  if (!answer.ok) throw new Error(await answer.text());
  versions.innerHTML = await answer.text();
}

// Publishes an event as a client does, and authenticates if the relay asks for that (NIP-42).
function publish(event) {
  const url = location.origin.replace('http', 'ws') + show.dataset.path;
  const socket = new WebSocket(url);
  const send = (...message) => socket.send(JSON.stringify(message));
  let challenge;
  const answer = new Promise((resolve, reject) => {
    socket.onopen = () => send('EVENT', event);
    socket.onclose = () => reject(new Error('The relay did not answer. Try again.'));
    const receive = async ([type, id, accepted, message]) => {
      if (type === 'AUTH') challenge = id;
      if (type !== 'OK') return;
      if (accepted && id !== event.id) return send('EVENT', event);
      if (accepted) return resolve();
      if (!challenge || !message.startsWith('auth-required:')) throw new Error(`The relay refused it: ${message}`);
      const tags = [['relay', url], ['challenge', challenge]];
      challenge = undefined;
      send('AUTH', await sign({ kind: 22242, tags }));
    };
    socket.onmessage = ({ data }) => receive(JSON.parse(data)).catch(reject);
  });
  return answer.finally(() => socket.close());
}

async function restore(button) {
  const { pubkey, kind, tags, content } = JSON.parse(button.dataset.restore);
  // The client that wrote the current version may have a clock that is ahead.
  const created_at = Math.max(now(), Number(button.closest('[data-newest]').dataset.newest) + 1);
  const event = await sign({ kind, tags, content, created_at });
  if (event.pubkey !== pubkey) throw new Error('The extension has signed with another key, so nothing was changed.');
  await publish(event);
  restored.hidden = false;
  restored.focus();
  await load();
}

let running = false;
document.addEventListener('click', async ({ target }) => {
  const action = target === show ? load : target.dataset.restore && restore;
  if (!action || running) return;
  running = true;
  problem.hidden = restored.hidden = true;
  try {
    await action(target);
  } catch (error) {
    problem.textContent = error.message ?? error;
    problem.hidden = false;
    problem.scrollIntoView({ block: 'nearest' });
  }
  running = false;
});
