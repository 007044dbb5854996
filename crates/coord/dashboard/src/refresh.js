
// A page of the dashboard reloads its contents, unless it is hidden or somebody works with it.
if (document.querySelector('[data-refresh]')) {
  const part = (page) => page.querySelector('[data-refresh]');
  const isInUse = () =>
    document.hidden ||
    !getSelection().isCollapsed ||
    part(document).querySelector('input:focus, select:focus, :focus-visible, details[open]') ||
    [...part(document).querySelectorAll('input')].some((input) => input.value !== input.defaultValue);
  const refresh = async () => {
    const answer = isInUse() ? null : await fetch(location.href).catch(() => false);
    const fresh = answer?.ok && part(new DOMParser().parseFromString(await answer.text(), 'text/html'));
    if (fresh && !isInUse() && fresh.innerHTML !== part(document).innerHTML) part(document).replaceWith(fresh);
    if (answer !== null && !fresh) {
      const notice = part(document).querySelector('[data-stale]');
      notice.textContent = answer.status === 404 ? 'This is no longer stored. It may be done.' : 'This page is out of date: the server does not answer.';
      notice.hidden = false;
    }
    setTimeout(refresh, 3000);
  };
  setTimeout(refresh, 3000);
}
