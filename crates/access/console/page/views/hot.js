/** Hot keys. Masters track them on request, for one minute at a time. */

import { html } from '../vendor/lit-html.js';
import { link } from '../data/address.js';
import { command, get } from '../data/api.js';
import { toId, toLine } from '../data/bytes.js';
import { nodeName, state } from '../data/cluster.js';
import { plural, short } from '../data/format.js';
import { Asked } from '../parts/asked.js';
import { allowChanges, readOnlyNote } from '../parts/change.js';
import { ask } from '../parts/dialog.js';
import { complain } from '../parts/notice.js';
import { sign } from '../parts/signs.js';
import { bar, empty, missing } from '../parts/states.js';
import { Table } from '../parts/table.js';

/** @typedef {{name: import('../data/types.js').Bytes, node: string, value: number, unit: string}} HotKey */

const LOOK = ['HOTKEYS', 'START', 'METRICS', '2', 'CPU', 'NET', 'DURATION', '60'];
const EVERY_MS = 3000;

export class HotKeys {
  /** @type {Asked<{keys: HotKey[], tracking?: boolean, missing?: any[]}>} */
  #keys = new Asked('hot keys', () => get('hot-keys'));
  #most = 1;
  #timer = 0;

  /** @type {Table<HotKey>} */
  #table = new Table('Hot keys', [
    { title: 'Key', cell: ({ name }) => html`<a class="mono" href=${link('keys', { key: toId(name) })}>${toLine(name)}</a>`, by: ({ name }) => toLine(name), wide: true },
    { title: 'Load', cell: ({ value, unit }) => html`<span class="measure">${bar(value / this.#most)}<span>${short(value)} ${unit}</span></span>`, by: ({ value }) => value, number: true },
    { title: 'Node', cell: ({ node }) => nodeName(node), by: ({ node }) => nodeName(node), spare: true },
  ]);

  open() {
    void this.#keys.again();
    clearInterval(this.#timer);
    this.#timer = window.setInterval(() => { if (this.#keys.value?.tracking) void this.#keys.again(); }, EVERY_MS);
  }

  close() {
    clearInterval(this.#timer);
  }

  #look = async () => {
    const masters = (state.cluster?.nodes ?? []).filter((node) => node.role === 'master' && node.reachable);
    const agreed = await ask({
      title: 'Track hot keys',
      action: 'Start',
      body: () => html`
        <div class="preview"><code>${LOOK.join(' ')}</code><p>${plural(masters.length, 'master')} will track CPU time and network traffic per key for one minute.</p></div>
        ${readOnlyNote()}`,
    });
    if (!agreed) return;
    try {
      await allowChanges();
      await Promise.all(masters.map((node) => command(LOOK, { node: node.id, confirm: true })));
    } catch (error) {
      complain(error);
    }
    await this.#keys.again();
  };

  render() {
    return this.#keys.render(({ keys, tracking, missing: silent }) => {
      this.#most = Math.max(1, ...keys.map(({ value }) => value));
      const look = html`<button class="main" @click=${this.#look}>Track for one minute …</button>`;
      if (!keys.length && tracking === false) {
        return empty('Hot key tracking is off', 'Track for one minute to find the keys that use the most CPU time. The overhead is low.', look);
      }
      return html`
        <div class="bar-of-tools"><button @click=${this.#keys.again}>${sign('again')}Refresh</button>
          ${tracking === false ? look : html`<span class="muted">Tracking is in progress. Results are partial.</span>`}</div>
        ${missing(silent)}
        ${keys.length ? html`<section class="card fill">${this.#table.render(keys)}</section>`
          : empty('No hot keys yet', 'The busiest keys appear here as your application sends commands.')}`;
    });
  }
}
