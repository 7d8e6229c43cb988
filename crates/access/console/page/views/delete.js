/** Deletes keys by pattern: counts the matches, asks for confirmation, then shows progress. */

import { html, nothing } from '../vendor/lit-html.js';
import { events } from '../data/api.js';
import { plural } from '../data/format.js';
import { allowChanges, readOnlyNote } from '../parts/change.js';
import { ask } from '../parts/dialog.js';
import { complain, tell } from '../parts/notice.js';
import { refresh } from '../parts/refresh.js';
import { progress } from '../parts/states.js';

/** @typedef {{found: number, deleted: number, scanned: number, total: number, done: boolean}} Progress */

/** @param {string} pattern @param {string} type @param {() => void} done */
export async function deletePattern(pattern, type, done) {
  const stop = new AbortController();
  /** @type {Progress?} */
  let now = null;
  /** @param {boolean} dryRun */
  const run = async (dryRun) => {
    const body = { pattern, ...(type ? { type } : {}), dryRun };
    for await (const step of events('delete-by-pattern', { body, signal: stop.signal })) {
      now = step;
      refresh();
    }
  };
  const counted = run(true).catch((error) => complain(error));
  const agreed = await ask({
    title: 'Delete all matching keys',
    get action() { return now?.done ? `Delete ${plural(now.found, 'key')}` : 'Delete'; },
    danger: true,
    ready: () => Boolean(now?.done && now.found),
    body: () => html`
      <p>Pattern <code>${pattern}</code>${type ? html`, type <code>${type}</code>` : nothing}</p>
      ${now?.done ? html`<p class="large"><strong>${plural(now.found, 'key')}</strong> will be deleted across the cluster. This cannot be undone.</p>`
        : html`<p>Nothing has been deleted yet. Counting matches: ${plural(now?.found ?? 0, 'key')} so far.</p>${progress('Scanned', now?.scanned ?? 0, now?.total)}`}
      ${readOnlyNote()}`,
  });
  if (!agreed) {
    stop.abort();
    return;
  }
  await counted;
  now = null;
  const deleting = (async () => {
    await allowChanges();
    await run(false);
  })();
  let ended = false;
  const outcome = () => (now?.done ? `${plural(now.deleted, 'key')} deleted.` : `Incomplete: at least ${plural(now?.deleted ?? 0, 'key')} deleted.`);
  void deleting.catch((error) => complain(error)).finally(() => {
    ended = true;
    refresh();
    done();
  });
  await ask({
    title: 'Deleting',
    body: () => html`${progress('Scanned', now?.scanned ?? 0, now?.total)}
      <p>${ended ? outcome() : `${plural(now?.deleted ?? 0, 'key')} deleted so far. Close this dialog to stop.`}</p>`,
  });
  if (!ended) stop.abort();
  tell(outcome());
}
