
/* global queueOrder, arrangeQueues */
/* exported returnToPlace */
// Sends each form once, and returns to the same place on the page afterwards.

const RESEND_AFTER_MS = 15_000;
const PLACE = 'esker-place';
let sentForms = new WeakMap();

/** Identifies a page, whatever action it reports. */
function pageAddress() {
  const url = new URL(location.href);
  for (const name of ['notice', 'done', 'progress']) url.searchParams.delete(name);
  return `${url.pathname}?${url.searchParams}`;
}

// The second click of a double click can also land on the next page.
document.addEventListener('click', (click) => {
  if (click.detail > 1 && click.target.closest('form button, a')) click.preventDefault();
});

document.addEventListener('submit', (submit) => {
  const form = submit.target;
  if (form.getAttribute('method') !== 'post') return;
  if (Date.now() - sentForms.get(form) < RESEND_AFTER_MS) return submit.preventDefault();
  sentForms.set(form, Date.now());

  const row = form.closest('tr[data-key]');
  const place = {
    page: pageAddress(),
    scrollY,
    order: queueOrder(document),
    tables: [...document.querySelectorAll('.table')].map((table) => table.scrollLeft),
    key: row?.dataset.key,
    top: row?.getBoundingClientRect().top,
  };
  sessionStorage.setItem(PLACE, JSON.stringify(place));
});

// The back button can revive a page whose form was sent.
addEventListener('pageshow', () => (sentForms = new WeakMap()));

/** Returns true if this page is the one that has just sent a form. */
function returnToPlace() {
  // A notice stays in view wherever the page is scrolled to. Other answers are at the top.
  if (!document.querySelector('[data-notice]')) return false;
  const place = JSON.parse(sessionStorage.getItem(PLACE));
  sessionStorage.removeItem(PLACE);
  if (place?.page !== pageAddress()) return false;

  arrangeQueues(document, place.order);
  document.querySelectorAll('.table').forEach((table, index) => (table.scrollLeft = place.tables[index] ?? 0));
  scrollTo(0, place.scrollY);
  const row = [...document.querySelectorAll('tr[data-key]')].find(({ dataset }) => dataset.key === place.key);
  if (row) scrollBy(0, row.getBoundingClientRect().top - place.top);
  return true;
}
