/** View state is stored in the URL fragment, so that links can be shared: `#keys?pattern=a*`. */

export function read() {
  const [view, query = ''] = location.hash.slice(1).split(/\?(.*)/s);
  return { view, params: new URLSearchParams(query) };
}

/** The selected database. Links keep it. */
export const database = () => Number(read().params.get('db')) || 0;

/**
 * @param {string} view
 * @param {Record<string, string | number | null | undefined>} [params]
 */
export function link(view, params = {}) {
  const words = new URLSearchParams();
  for (const [name, value] of Object.entries({ db: database() || null, ...params })) {
    if (value !== null && value !== undefined && String(value)) words.set(name, String(value));
  }
  // These characters have no special meaning in a fragment and are more readable unescaped.
  const query = String(words).replace(/%(3A|2A|2F|2C|40)/g, decodeURIComponent);
  return `#${view}${query && `?${query}`}`;
}

/**
 * @param {string} view
 * @param {Record<string, string | number | null | undefined>} [params]
 */
export function go(view, params) {
  location.hash = link(view, params);
}

/**
 * Updates some of the view's parameters. `kept` adds an entry to the browser history.
 *
 * @param {Record<string, string | number | null | undefined>} changes
 * @param {{kept?: boolean}} [options]
 */
export function change(changes, { kept = false } = {}) {
  const { view, params } = read();
  const next = link(view, { ...Object.fromEntries(params), ...changes });
  if (next === location.hash) return;
  if (kept) location.hash = next;
  else {
    history.replaceState(null, '', next);
    dispatchEvent(new HashChangeEvent('hashchange'));
  }
}
