/** Queries an index with FT.SEARCH: full-text, tag, numeric and geo. */

import { html } from '../vendor/lit-html.js';
import { change, link } from '../data/address.js';
import { command, post } from '../data/api.js';
import { toId, toLine } from '../data/bytes.js';
import { duration, plural } from '../data/format.js';
import { objectOf } from '../data/reply.js';
import { Asked } from '../parts/asked.js';
import { empty, loading, problem } from '../parts/states.js';
import { Table } from '../parts/table.js';
import { typed } from '../parts/typed.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {{id: Bytes, fields: [string, Bytes][]}} Found */
/** @typedef {{total: number, rows: Found[], tookMs: number}} Answer */

const ROWS = 200;
const EXAMPLE = 'FT.CREATE users ON HASH PREFIX 1 user: SCHEMA name TEXT plan TAG visits NUMERIC SORTABLE';

/** @param {any} reply */
const listOf = (reply) => (Array.isArray(reply) ? reply : reply?.set ?? []);

/** @param {any} reply @param {number} tookMs @returns {Answer} */
function answerOf(reply, tookMs) {
  if (Array.isArray(reply)) {
    // RESP2: the total, then alternating keys and field lists.
    const rows = [];
    for (let at = 1; at < reply.length; at += 2) rows.push({ id: reply[at], fields: Object.entries(objectOf(reply[at + 1])) });
    return { total: reply[0], rows, tookMs };
  }
  const { total_results: total, results } = objectOf(reply);
  const rows = listOf(results).map(objectOf).map((/** @type {Record<string, any>} */ row) => ({ id: row.id, fields: Object.entries(objectOf(row.extra_attributes)) }));
  return { total, rows, tookMs };
}

export class Search {
  #index = '';
  #query = '';
  #typed = '';
  /** @type {Asked<string[]>} */
  #indexes = new Asked('indexes', async () => {
    // Fails if the server does not support the command.
    await post('explain', { arguments: ['FT._LIST'] });
    return listOf(await command(['FT._LIST'])).toSorted();
  });
  /** @type {Asked<Answer>} */
  #found = new Asked('documents', async () => {
    const begun = performance.now();
    const reply = await command(['FT.SEARCH', this.#index, this.#query || '*', 'LIMIT', '0', String(ROWS)]);
    return answerOf(reply, performance.now() - begun);
  });

  /** @type {Table<Found>} */
  #table = new Table('Documents', [
    { title: 'Key', cell: ({ id }) => html`<a class="mono" href=${link('keys', { key: toId(id) })}>${toLine(id)}</a>`, by: ({ id }) => toLine(id) },
    { title: 'Fields', cell: ({ fields }) => fields.map(([name, value]) => html`<span class="pair mono"><b>${name}</b> ${toLine(value).slice(0, 200)}</span>`), wide: true },
  ]);

  /** @param {URLSearchParams} params */
  async open(params) {
    if (!this.#indexes.value) await this.#indexes.again();
    const index = params.get('index') ?? this.#indexes.value?.[0] ?? '';
    const query = params.get('query') ?? '';
    if (index === this.#index && query === this.#query && this.#found.value) return;
    [this.#index, this.#query, this.#typed] = [index, query, query];
    if (index) await this.#found.again();
  }

  render() {
    const { value: indexes, problem: why } = this.#indexes;
    if (why && !/unknown command|know no command/i.test(why)) return problem(why, this.#indexes.again);
    if (!indexes && !why) return loading('indexes');
    if (!indexes?.length && why) {
      return empty('Search is not available', 'These servers do not support the FT commands.');
    }
    if (!indexes?.length) {
      return empty('No indexes', html`An index lets you search hashes and JSON documents by content. Create one on the command line: <code>${EXAMPLE}</code>`,
        html`<a class="button" href=${link('commands', { line: EXAMPLE })}>Open command line</a>`);
    }
    return html`
      <form class="bar-of-tools" role="search" @submit=${(/** @type {Event} */ event) => { event.preventDefault(); change({ index: this.#index, query: this.#typed }, { kept: true }); }}>
        <label class="inline"><span>Index</span><select @change=${typed((index) => change({ index, query: null }, { kept: true }))}>
          ${indexes.map((name) => html`<option value=${name} .selected=${name === this.#index}>${name}</option>`)}</select></label>
        <label class="inline grow"><span>Query</span><input type="search" class="mono" placeholder="ann @visits:[10 +inf]" .value=${this.#typed} @input=${typed((value) => { this.#typed = value; })}></label>
        <button class="main">Search</button>
      </form>
      ${this.#found.render(({ total, rows, tookMs }) => html`
        <p class="muted">${plural(total, 'document')} in ${duration(Math.round(tookMs))}${total > rows.length ? `, the first ${rows.length} are shown` : ''}</p>
        ${rows.length ? html`<section class="card fill">${this.#table.render(rows)}</section>` : empty('No results', 'Terms match whole words. Use ann* for a prefix search.')}`)}`;
  }
}
