'use strict';

// A button that copies a text. Browsers have a clipboard only for encrypted and local pages.
for (const button of document.querySelectorAll('button[data-copy]')) {
  button.hidden = !navigator.clipboard;
  button.addEventListener('click', async () => {
    await navigator.clipboard.writeText(button.dataset.copy);
    button.textContent = 'Copied';
  });
}

// On a phone, the sections are one row that scrolls. The current one starts in its middle.
const tab = document.querySelector('.tabs [aria-current]');
if (tab) tab.parentElement.scrollLeft = tab.offsetLeft - (tab.parentElement.clientWidth - tab.offsetWidth) / 2;

// The box "Select all" works without a script. With one, the other boxes follow it.
for (const all of document.querySelectorAll('input[name=all]')) {
  const boxes = [...all.form.querySelectorAll('input[name=entry]')];
  // On a slow connection, the box can be ticked before this script has loaded.
  if (all.checked) boxes.forEach((box) => (box.checked = true));
  all.form.addEventListener('change', ({ target }) => {
    if (target === all) boxes.forEach((box) => (box.checked = all.checked));
    all.checked = boxes.every((box) => box.checked);
  });
}

// A browser cannot go back to the answer to a form without sending the form again. So the form's own page takes its place in the history.
const answered = document.querySelector('[data-sent-from]');
if (answered) history.replaceState(null, '', answered.dataset.sentFrom);

// A sign-in link opens a form, because programs that preview links would otherwise use it up.
const linkForm = document.querySelector('form[data-sign-in-link]');
const sendLinkForm = () => linkForm?.requestSubmit();
if (document.prerendering) document.addEventListener('prerenderingchange', sendLinkForm);
else sendLinkForm();

// Rejects with this message if a promise takes more than a minute.
function withinAMinute(promise, message) {
  return Promise.race([promise, new Promise((_, reject) => setTimeout(() => reject(new Error(message)), 60_000))]);
}

// Signs with the key that the browser's extension holds (NIP-07).
async function sign(template) {
  if (!window.nostr) throw new Error('This browser has no extension that holds a Nostr key (NIP-07).');
  const unsigned = 'Your extension has not signed the request. Unlock it, and try again.';
  const signing = window.nostr.signEvent({ created_at: Math.floor(Date.now() / 1000), content: '', ...template });
  const event = await withinAMinute(signing, unsigned).catch((error) => {
    const reason = error?.message ?? error;
    throw new Error(reason && reason !== unsigned ? `Your extension has refused to sign: ${reason}` : unsigned);
  });
  if (!event?.sig) throw new Error(unsigned);
  return event;
}

// Runs an action when a button is pressed, unless it is running already, and shows why it has failed.
function onClick(selector, action) {
  const button = document.querySelector(selector);
  const problem = document.querySelector('[data-problem]');
  let running = false;
  button?.addEventListener('click', async () => {
    if (running) return;
    running = true;
    problem.hidden = true;
    try {
      await action(button);
    } catch (error) {
      problem.textContent = error.message ?? error;
      problem.hidden = false;
    }
    running = false;
  });
}

onClick('button[data-sign-in]', async () => {
  const url = new URL('/admin/session', location.href).href;
  const event = await sign({ kind: 27235, tags: [['u', url], ['method', 'POST']] });
  const authorization = 'Nostr ' + btoa(JSON.stringify(event));
  const answer = await fetch(url, { method: 'POST', headers: { authorization } });
  if (!answer.ok) throw new Error(await answer.text());
  location.href = '/admin';
});

// Sends the request to join (NIP-43) as a client does, so that the same rules and limits apply.
onClick('button[data-join]', async (button) => {
  const request = await sign({ kind: 28934, tags: [['claim', button.dataset.join]] });
  const socket = new WebSocket(location.origin.replace('http', 'ws') + button.dataset.path);
  const silent = 'The relay did not answer. Try again.';
  const answered = new Promise((resolve, reject) => {
    socket.onopen = () => socket.send(JSON.stringify(['EVENT', request]));
    socket.onclose = () => reject(new Error(silent));
    socket.onmessage = ({ data }) => {
      const [type, , ...answer] = JSON.parse(data);
      if (type === 'OK') resolve(answer);
    };
  });
  const [accepted, message] = await withinAMinute(answered, silent).finally(() => socket.close());
  const text = message.replace(/^[a-z-]+: (.)/, (_, first) => first.toUpperCase()) + '.';
  if (!accepted) throw new Error(text);
  button.hidden = true;
  const joined = document.querySelector('[data-joined]');
  joined.querySelector('b').textContent = text;
  joined.hidden = false;
  joined.focus();
});
