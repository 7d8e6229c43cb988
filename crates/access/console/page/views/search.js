/** Search indexes: queries, aggregations, query plans and schemas. */

import { html, nothing } from '../vendor/lit-html.js';
import { change, database, go, link, read } from '../data/address.js';
import { command } from '../data/api.js';
import { fromId, quoted, toId, toLine } from '../data/bytes.js';
import { count, duration, plural } from '../data/format.js';
import { objectOf, show } from '../data/reply.js';
import { PAGE_ROWS, aggregate, explain, listOf, search } from '../data/search.js';
import { Asked } from '../parts/asked.js';
import { dropdown, tabs } from '../parts/choice.js';
import { sign } from '../parts/signs.js';
import { empty } from '../parts/states.js';
import { submitted, typed } from '../parts/typed.js';
import { createIndex, dropIndex, fieldsOf, schema } from './search-index.js';

/** @typedef {import('../data/search.js').Results} Results */

const MODES = [['', 'Documents'], ['aggregate', 'Aggregate'], ['explain', 'Explain'], ['schema', 'Schema']];
const COLUMNS_MAX = 30;

/** @param {any} value */
const cell = (value = '') => (typeof value === 'string' || value?.base64 ? toLine(value) : show(value)).replace(/(?<=^.{200}).+/s, ' …');

export class Search {
  #mode = '';
  /** @type {import('../data/search.js').Query} */
  #request = { index: '', query: '', dialect: '', sort: '', order: '', steps: '', page: 0 };
  #typed = { query: '', steps: '' };
  #indexes = new Asked('indexes', async () => listOf(await command(['FT._LIST'])).map(toId).toSorted());
  #info = new Asked('the schema', async () => objectOf(await command(['FT.INFO', this.#request.index])));
  #plan = new Asked('the plan', () => explain(this.#request));
  #results = new Asked('results', () => (this.#mode === 'aggregate' ? aggregate : search)(this.#request));

  async open() {
    if (!this.#indexes.value) await this.#indexes.again();
    const { index = this.#indexes.value?.[0], mode = '', query = '', dialect = '', sort = '', order = '', steps = '', page } = Object.fromEntries(read().params);
    if (!index) return;
    const request = { index: fromId(index), query, dialect, sort, order, steps, page: Math.max(0, Math.floor(Number(page)) || 0) };
    [this.#mode, this.#request, this.#typed, this.#results.value] = [mode, request, { query, steps }, null];
    await this.#info.again();
    if (this.#request !== request) return;
    if (mode === 'aggregate' && !steps) {
      const tag = fieldsOf(this.#info.value).find(({ type }) => type === 'TAG');
      request.steps = `GROUPBY ${tag ? `1 ${quoted(`@${tag.attribute}`)}` : 0} REDUCE COUNT 0 AS count SORTBY 2 @count DESC`;
      this.#typed.steps ||= request.steps;
    }
    if (mode !== 'schema') await (mode === 'explain' ? this.#plan : this.#results).again();
  }

  /** @param {Record<string, string>} changes */
  #apply(changes) {
    const before = location.hash;
    change({ index: toId(this.#request.index), ...this.#typed, page: null, ...changes }, { kept: true });
    if (location.hash === before) void this.open();
  }

  /** @param {Record<string, string>} params */
  async #reload(params) {
    await this.#indexes.again();
    go('search', params);
    await this.open();
  }

  #create = async () => {
    const name = await createIndex();
    if (name !== null) await this.#reload({ index: toId(name), mode: 'schema' });
  };

  render() {
    if (/unknown command/i.test(this.#indexes.problem ?? '')) return empty('Search is not available', 'These servers do not support the FT commands.');
    return this.#indexes.render((indexes) => (indexes.length ? html`
      ${database() ? html`<p class="note">Indexes cover database 0 only.</p>` : nothing}
      <div class="bar-of-tools">
        ${dropdown('Index', indexes.map((id) => [id, toLine(fromId(id))]), toId(this.#request.index), (index) => go('search', { index, mode: this.#mode }))}
        ${tabs('Mode', MODES, this.#mode, (mode) => this.#apply({ mode }))}
        <span class="space"></span>
        <button @click=${this.#create}>${sign('add')}New index</button>
        ${this.#mode === 'schema' ? html`<button class="danger" @click=${async () => await dropIndex(this.#request.index) && this.#reload({})}>Drop index</button>` : nothing}
      </div>
      ${this.#mode === 'schema' ? this.#info.render(schema) : this.#queryPane()}`
      : empty('No indexes', 'An index lets you search hashes and JSON documents by content.', html`<button class="main" @click=${this.#create}>New index</button>`)));
  }

  #queryPane() {
    const { dialect, sort, order } = this.#request;
    const sortable = fieldsOf(this.#info.value).filter(({ type }) => ['TEXT', 'TAG', 'NUMERIC'].includes(type)).map(({ attribute }) => [attribute]);
    /** @param {'query' | 'steps'} name @param {string} label @param {string} placeholder */
    const input = (name, label, placeholder) => html`
      <label class="inline grow query"><span>${label}</span><input type="search" class="mono" placeholder=${placeholder} spellcheck="false"
        .value=${this.#typed[name]} @input=${typed((value) => { this.#typed[name] = value; })}></label>`;
    return html`
      <form class="bar-of-tools" role="search" @submit=${submitted(() => this.#apply({}))}>
        ${input('query', 'Query', 'word @field:[10 +inf]')}
        ${this.#mode === 'aggregate' ? input('steps', 'Steps', 'GROUPBY 1 @plan REDUCE COUNT 0') : nothing}
        ${this.#mode ? nothing : dropdown('Sort by', [['', 'Relevance'], ...sortable], sort, (value) => this.#apply({ sort: value }))}
        ${this.#mode || !sort ? nothing : dropdown('Order', [['', 'Ascending'], ['DESC', 'Descending']], order, (value) => this.#apply({ order: value }))}
        ${dropdown('Dialect', [['', 'Default'], ['1'], ['2'], ['3']], dialect, (value) => this.#apply({ dialect: value }))}
        <button class="main">Search</button>
      </form>
      ${this.#mode === 'explain' ? this.#plan.render((plan) => html`<pre class="text card" tabindex="0">${plan}</pre>`) : this.#results.render((results) => this.#table(results))}`;
  }

  /** @param {Results} results */
  #table({ total, rows, warnings, hasMore, tookMs }) {
    const [{ page }, hasKeys] = [this.#request, this.#mode !== 'aggregate'];
    const names = [...new Set(rows.flatMap(({ fields }) => Object.keys(fields)))];
    const hidden = names.splice(COLUMNS_MAX);
    const range = rows.length ? `${count(page * PAGE_ROWS + 1)}–${count(page * PAGE_ROWS + rows.length)}` : '0';
    return html`
      ${warnings.map((text) => html`<p class="note">${text}</p>`)}
      <div class="bar-of-tools">
        <span class="muted" role="status">${hasKeys ? `${range} of ${plural(total, 'document')}` : `Rows ${range}`} in ${duration(Math.round(tookMs))}${hidden.length ? `; ${plural(hidden.length, 'field')} not shown` : ''}</span>
        <button class="small" ?disabled=${!page} @click=${() => change({ page: page - 1 || null }, { kept: true })}>Previous</button>
        <button class="small" ?disabled=${!hasMore} @click=${() => change({ page: page + 1 }, { kept: true })}>Next</button>
      </div>
      ${rows.length ? html`<section class="card fill"><div class="table" role="region" aria-label="Results" tabindex="0"><table>
        <thead><tr>${[...(hasKeys ? ['Key'] : []), ...names].map((name) => html`<th scope="col">${name}</th>`)}</tr></thead>
        <tbody class="mono">${rows.map(({ id, fields }) => html`<tr>
          ${hasKeys ? html`<td><a href=${link('keys', { key: toId(id), db: null })}>${toLine(id)}</a></td>` : nothing}
          ${names.map((name) => html`<td>${Object.hasOwn(fields, name) ? cell(fields[name]) : ''}</td>`)}</tr>`)}</tbody>
      </table></div></section>` : empty('No results', 'Check the field names in the schema. Terms match whole words; ann* matches a prefix.')}`;
  }
}
