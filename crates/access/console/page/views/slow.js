/** The merged slow log of all nodes. */

import { html, nothing } from '../vendor/lit-html.js';
import { link } from '../data/address.js';
import { get } from '../data/api.js';
import { quoted } from '../data/bytes.js';
import { nodeName } from '../data/cluster.js';
import { clock, day, duration, plural } from '../data/format.js';
import { Asked } from '../parts/asked.js';
import { ask } from '../parts/dialog.js';
import { refresh } from '../parts/refresh.js';
import { sign } from '../parts/signs.js';
import { bar, empty, missing } from '../parts/states.js';
import { Table } from '../parts/table.js';

/** @typedef {{atMs: number, usec: number, node: string, arguments: import('../data/types.js').Bytes[], client: string, clientName: string}} Entry */

/** The console's client name. */
const OURS = 'slotward-console';

export class Slow {
  /** @type {Asked<{entries: Entry[], missing?: any[]}>} */
  #log = new Asked('slow commands', () => get('slowlog'));
  #slowest = 1;
  #ours = false;
  /** @type {{of: Entry[]?, rows: Entry[]}} */
  #others = { of: null, rows: [] };

  /** @type {Table<Entry>} */
  #table = new Table('Slow commands', [
    { title: 'Time', cell: ({ atMs }) => html`<span title=${day(atMs)}>${day(atMs) === 'Today' ? '' : `${day(atMs).split(',')[0]} `}${clock(atMs)}</span>`, by: ({ atMs }) => atMs },
    { title: 'Duration', cell: ({ usec }) => html`<span class="measure">${bar(usec / this.#slowest)}<span>${duration(usec / 1000)}</span></span>`, by: ({ usec }) => usec, number: true },
    { title: 'Command', cell: (entry) => html`<code>${entry.arguments.map(quoted).join(' ').slice(0, 400)}</code>`, by: (entry) => quoted(entry.arguments[0] ?? '').toUpperCase(), wide: true },
    { title: 'Node', cell: ({ node }) => nodeName(node), by: ({ node }) => nodeName(node), spare: true },
    { title: 'Client', cell: ({ client, clientName }) => clientName || client, by: ({ client, clientName }) => clientName || client, spare: true },
  ], { onRow: (entry) => void ask({
    title: `Took ${duration(entry.usec / 1000)}`,
    wide: true,
    body: () => html`<pre class="text">${entry.arguments.map(quoted).join(' ')}</pre>
      <p class="muted">${day(entry.atMs)}, ${clock(entry.atMs)} on ${nodeName(entry.node)}, for ${entry.clientName || 'a client'} at ${entry.client}</p>`,
  }) });

  open() {
    void this.#log.again();
  }

  render() {
    return this.#log.render(({ entries: all, missing: silent }) => {
      // Hide the console's own commands by default.
      if (this.#others.of !== all) this.#others = { of: all, rows: all.filter((entry) => entry.clientName !== OURS) };
      const entries = this.#ours ? all : this.#others.rows;
      this.#slowest = Math.max(1, ...entries.map(({ usec }) => usec));
      if (!entries.length) {
        return empty('No slow commands', html`Commands that take longer than <code>slowlog-log-slower-than</code> are listed here.`,
          html`<a class="button" href=${link('settings', { find: 'slowlog' })}>Change that setting</a>`);
      }
      return html`
        <div class="bar-of-tools"><span class="muted">${plural(entries.length, 'command')} across all nodes</span>
          ${all.length > this.#others.rows.length ? html`
            <label class="inline"><input type="checkbox" .checked=${this.#ours} @change=${() => { this.#ours = !this.#ours; refresh(); }}>Include console commands</label>` : nothing}
          <button @click=${this.#log.again}>${sign('again')}Refresh</button></div>
        ${missing(silent)}
        <section class="card fill">${this.#table.render(entries)}</section>`;
    });
  }
}
