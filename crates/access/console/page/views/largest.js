/** The largest keys of all nodes. */

import { html, nothing } from '../vendor/lit-html.js';
import { link } from '../data/address.js';
import { get } from '../data/api.js';
import { toId, toLine } from '../data/bytes.js';
import { plural, size } from '../data/format.js';
import { refresh } from '../parts/refresh.js';
import { sign } from '../parts/signs.js';
import { bar, problem, progress, unreadable } from '../parts/states.js';
import { Table } from '../parts/table.js';
import { typeName } from './keys.js';

/** @typedef {{name: import('../data/types.js').Bytes, type: string, bytes: number}} Row */

const ROWS_MAX = 100;

export class LargestKeys {
  /** @type {Row[]} */
  #rows = [];
  #scanned = 0;
  #total = 0;
  #unreadable = 0;
  #isComplete = false;
  /** @type {unknown} */
  #problem = null;
  /** @type {AbortController?} */
  #running = null;
  /** @type {Table<Row>} */
  #table = new Table('Largest keys', [
    { title: 'Key', cell: ({ name }) => html`<a class="mono" href=${link('keys', { key: toId(name) })}>${toLine(name) || '(empty name)'}</a>`, by: ({ name }) => toLine(name), wide: true },
    { title: 'Type', cell: ({ type }) => typeName(type), by: ({ type }) => typeName(type) },
    { title: 'Memory', cell: ({ bytes }) => html`<span class="measure">${bar(bytes / this.#rows[0].bytes)}<span>${size(bytes)}</span></span>`, by: ({ bytes }) => bytes, number: true },
  ]);

  async open() {
    if (this.#running) return;
    this.#running = new AbortController();
    const { signal } = this.#running;
    [this.#rows, this.#scanned, this.#isComplete, this.#problem, this.#unreadable] = [[], 0, false, null, 0];
    try {
      for (let cursor = ''; !this.#isComplete; this.#isComplete = !cursor) {
        refresh();
        const page = await get('largest-keys', { cursor }, signal);
        this.#unreadable += page.unreadable;
        const distinct = new Map([...this.#rows, ...page.keys].map((row) => [toId(row.name), row]));
        this.#rows = [...distinct.values()].toSorted((left, right) => right.bytes - left.bytes).slice(0, ROWS_MAX);
        [cursor, this.#scanned, this.#total] = [page.cursor, this.#scanned + page.scanned, page.total];
      }
    } catch (error) {
      if (!signal.aborted) this.#problem = error;
    }
    this.#running = null;
    refresh();
  }

  close() {
    this.#running?.abort();
  }

  render() {
    return html`
      ${this.#problem ? problem(this.#problem) : nothing}
      ${unreadable(this.#unreadable)}
      <div class="bar-of-tools">${this.#running ? html`${progress('Scanned', this.#scanned, this.#total)}<button @click=${() => this.close()}>Stop</button>` : html`
        <span class="muted">Measured ${this.#isComplete && !this.#unreadable ? 'all' : 'a sample of'} ${plural(this.#scanned - this.#unreadable, 'key')}</span>
        <button @click=${() => this.open()}>${sign('again')}Refresh</button>`}
      </div>
      <section class="card fill">${this.#table.render(this.#rows)}</section>`;
  }
}
