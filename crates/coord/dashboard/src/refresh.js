
/* global morph, queueOrder, arrangeQueues, returnToPlace */
// Keeps the element `data-refresh` up to date, and says why if it cannot.

const PAGE_INTERVAL_MS = 3000;
const FRAGMENT_INTERVAL_MS = 10_000;
const SLOW_AFTER_MS = 5000;
const TIMEOUT_MS = 60_000;
/** The queues keep their order for this long after an action or a touch. */
const ORDER_KEPT_MS = 30_000;
const TOLERATED_PIXELS = 4;

let usedAt = returnToPlace() ? Date.now() : 0;
let refreshedAt = new Date();
// After a tap, an element counts as hovered although nothing points at it.
let isTouch = false;
addEventListener('pointermove', ({ pointerType }) => (isTouch = pointerType === 'touch'));
addEventListener('pointerdown', ({ pointerType }) => {
  isTouch = pointerType === 'touch';
  usedAt = Date.now();
});

function showStale(region, reason) {
  const notice = document.querySelector('[data-stale]');
  const text = `Not updated since ${refreshedAt.toLocaleTimeString()}. ${reason}`;
  if (notice.textContent !== text) notice.textContent = text;
  notice.hidden = false;
  for (const claim of region.querySelectorAll('[data-when-stale]')) claim.textContent = claim.dataset.whenStale;
}

function showFailure(region, reason) {
  showStale(region, reason);
  region.classList.add('outdated');
}

/** Tries the update on an invisible copy, and returns whether it would move or remove what the pointer is on. */
function movesUnderPointer(region, fresh) {
  const target = [...region.querySelectorAll(':is(a, button, input, summary, tr[data-key]):hover')].at(-1);
  if (!target || isTouch) return false;

  const copy = region.cloneNode(true);
  const twin = copy.querySelectorAll('*')[[...region.querySelectorAll('*')].indexOf(target)];
  const stage = document.createElement('div');
  stage.style.cssText = `position: fixed; top: 0; visibility: hidden; width: ${region.clientWidth}px`;
  stage.append(copy);
  region.after(stage);

  const before = twin.getBoundingClientRect();
  morph(copy, fresh);
  const after = twin.isConnected && twin.getBoundingClientRect();
  stage.remove();

  const middle = (before.left + before.right) / 2;
  return !after || Math.abs(after.top - before.top) > TOLERATED_PIXELS || middle < after.left || middle > after.right;
}

/** Fetches the region, or returns the reason why that has failed. */
async function load(source) {
  try {
    const answer = await fetch(source, { cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) });
    const page = new DOMParser().parseFromString(await answer.text(), 'text/html');
    const fresh = page.querySelector('[data-refresh]');
    if (fresh) return { fresh };
    if (answer.status === 401) return { reason: 'Your session has ended. Reload the page to sign in again.' };
    return { reason: page.querySelector('[role=alert]')?.textContent || `The server answers with status ${answer.status}.` };
  } catch {
    return { reason: 'The server does not answer.' };
  }
}

async function refresh(region) {
  const slow = setTimeout(showFailure, SLOW_AFTER_MS, region, 'The server is slow to answer.');
  const { fresh, reason } = await load(region.dataset.refresh || location.href);
  clearTimeout(slow);
  if (!fresh) return showFailure(region, reason);

  if (Date.now() - usedAt < ORDER_KEPT_MS || region.querySelector('.queues:hover, .queues :focus-visible')) {
    arrangeQueues(fresh, queueOrder(region));
  }
  if (movesUnderPointer(region, fresh)) return showStale(region, 'Move the pointer aside to see the changes.');

  morph(region, fresh);
  refreshedAt = new Date();
  document.querySelector('[data-stale]').hidden = true;
}

async function keepFresh(region) {
  for (;;) {
    // A hidden tab does not refresh, so it catches up as soon as it is shown.
    const waiting = new AbortController();
    await new Promise((resolve) => {
      setTimeout(resolve, region.dataset.refresh ? FRAGMENT_INTERVAL_MS : PAGE_INTERVAL_MS);
      document.addEventListener('visibilitychange', resolve, { signal: waiting.signal });
    });
    waiting.abort();
    if (!document.hidden) await refresh(region);
  }
}

document.querySelectorAll('[data-refresh]').forEach(keepFresh);
