
/* exported morph, queueOrder, arrangeQueues */
// Updates an element in place, so that scroll positions, the focus, unfolded parts and typed text stay as they are.

/** Two nodes with the same identity are versions of each other. */
function identity(node) {
  if (!(node instanceof Element)) return node.nodeName;
  if (node.dataset.key !== undefined) return `${node.nodeName}#${node.dataset.key}`;
  return [node.nodeName, node.classList[0], node.getAttribute('aria-label'), node.getAttribute('name')].join();
}

function isEdited(form) {
  return [...form.querySelectorAll('input:not([type=hidden])')].some((input) =>
    input.type === 'checkbox' ? input.checked !== input.defaultChecked : input.value !== input.defaultValue,
  );
}

/** Makes `node` equal to `fresh`, which stays unchanged. */
function morph(node, fresh) {
  if (!(node instanceof Element)) {
    if (node.nodeValue !== fresh.nodeValue) node.nodeValue = fresh.nodeValue;
    return;
  }
  // The hidden fields of an edited form must keep describing what its user saw.
  if (node instanceof HTMLFormElement && isEdited(node)) return;

  for (const name of node.getAttributeNames()) {
    if (name !== 'open' && !fresh.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }

  const unused = Map.groupBy(node.childNodes, identity);
  const pairs = [...fresh.childNodes].map((child) => [unused.get(identity(child))?.shift(), child]);
  for (const child of [...unused.values()].flat()) child.remove();
  pairs.forEach(([old, child], index) => {
    if (old) morph(old, child);
    const next = node.childNodes[index] ?? null;
    if (old !== next) node.insertBefore(old ?? document.importNode(child, true), next);
  });
}

/** The names of the overview's queues, from top to bottom. */
function queueOrder(root) {
  return [...root.querySelectorAll('.queues tr[data-key]')].map((row) => row.dataset.key);
}

/** Puts the overview's queues into an earlier order. New queues come last. */
function arrangeQueues(root, order) {
  const ranks = new Map(order.map((key, rank) => [key, rank]));
  const rank = (row) => ranks.get(row.dataset.key) ?? order.length;
  const rows = [...root.querySelectorAll('.queues tr[data-key]')];
  for (const row of rows.sort((one, other) => rank(one) - rank(other))) row.parentElement.append(row);
}
