/** A stream's consumer groups and their pending entries. */

import { html, nothing } from '../vendor/lit-html.js';
import { command } from '../data/api.js';
import { toLine } from '../data/bytes.js';
import { count, duration } from '../data/format.js';
import { objectOf } from '../data/reply.js';
import { Asked } from '../parts/asked.js';
import { ask } from '../parts/dialog.js';
import { problem } from '../parts/states.js';
import { Table } from '../parts/table.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {[id: string, consumer: Bytes, idleMs: number, deliveries: number]} Pending */

const PAGE = 500;

/** @param {Bytes} key @param {any} reply  The reply to XINFO GROUPS. */
export function consumerGroups(key, reply) {
  if (reply?.error) return problem(reply.error);
  return reply?.length ? html`
    <details class="groups" open>
      <summary>Consumer groups</summary>
      <table>
        <thead><tr><th scope="col">Group</th><th scope="col" class="number spare">Consumers</th><th scope="col" class="number">Pending</th>
          <th scope="col" class="number">Lag</th><th scope="col" class="spare">Last delivered</th></tr></thead>
        <tbody>${reply.map(objectOf).map((/** @type {Record<string, any>} */ group) => html`
          <tr><td class="mono rest">${toLine(group.name)}</td><td class="number spare">${count(group.consumers)}</td>
            <td class="number">${group.pending ? html`<button class="link" @click=${() => showPending(key, group.name)}>${count(group.pending)} pending</button>` : 0}</td>
            <td class="number">${count(group.lag)}</td><td class="mono spare">${group['last-delivered-id']}</td></tr>`)}</tbody>
      </table>
    </details>` : nothing;
}

/** @param {Bytes} key @param {Bytes} group */
async function showPending(key, group) {
  let hasMore = false;
  /** @type {Asked<Pending[]>} */
  const pending = new Asked('pending entries', async () => {
    const loaded = pending.value ?? [];
    const page = await command(['XPENDING', key, group, loaded.length ? `(${loaded[loaded.length - 1][0]}` : '-', '+', String(PAGE)]);
    hasMore = page.length === PAGE;
    return [...loaded, ...page];
  });
  /** @type {Table<Pending>} */
  const table = new Table('Pending entries', [
    { title: 'ID', cell: ([id]) => html`<span class="mono">${id}</span>` },
    { title: 'Consumer', cell: (entry) => toLine(entry[1]), by: (entry) => toLine(entry[1]), wide: true },
    { title: 'Idle for', cell: (entry) => duration(entry[2]), by: (entry) => entry[2], number: true },
    { title: 'Deliveries', cell: (entry) => count(entry[3]), by: (entry) => entry[3], number: true },
  ]);
  void pending.again();
  await ask({
    title: `Pending entries of ${toLine(group)}`,
    wide: true,
    body: () => pending.render((rows) => html`${table.render(rows)}${hasMore ? html`<button type="button" @click=${pending.again}>Load more</button>` : nothing}`),
  });
}
