/** Viewer and editor for collections. */

import { html, nothing } from '../vendor/lit-html.js';
import { toLine } from '../data/bytes.js';
import { collectionEdits } from '../data/edits.js';
import { count, duration, plural } from '../data/format.js';
import { ItemPager } from '../data/item-pager.js';
import { change } from '../parts/change.js';
import { tabs } from '../parts/choice.js';
import { ask } from '../parts/dialog.js';
import { complain } from '../parts/notice.js';
import { refresh } from '../parts/refresh.js';
import { sign } from '../parts/signs.js';
import { problem } from '../parts/states.js';
import { Table } from '../parts/table.js';
import { submitted, typed } from '../parts/typed.js';
import { consumerGroups } from './consumer-groups.js';
import { kinds } from './item-kinds.js';
import { TextView } from './text.js';
import { downloadValue } from './value-file.js';
import { showVector } from './vector.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {import('../data/types.js').Value} Value */
/** @typedef {import('../data/edits.js').Item} Item */

/**
 * Wraps a button's handler so that the click does not propagate to the row.
 *
 * @param {() => unknown} call
 */
const withinRow = (call) => (/** @type {Event} */ event) => {
  event.stopPropagation();
  void call();
};

export class ItemsView {
  /** @param {Bytes} key @param {Value} value @param {() => Promise<void>} changed */
  constructor(key, value, changed) {
    this.key = key;
    this.value = value;
    this.changed = changed;
    this.kind = kinds[value.type];
    this.edits = collectionEdits[value.type];
    /** @type {import('../parts/table.js').Column<Item>[]} */
    const expiry = this.kind.expire ? [{
      title: 'Expires in',
      by: ({ item }) => item[2],
      cell: (item) => html`<button class="quiet small" @click=${withinRow(() => this.#expire(item))}>${item.item[2] ? duration(item.item[2]) : 'never'}</button>`,
    }] : [];
    this.table = new Table('Value', [...this.kind.columns, ...expiry, { title: '', cell: (item) => this.#actions(item) }],
      { onRow: (item) => void this.#open(item).catch(complain) });
    this.#pager = new ItemPager(key, value.type, { search: '', reverse: true }, value);
  }

  #pager;
  #typed = '';

  /** Shows a reloaded value with the same search and order. @param {Value} value */
  reset(value) {
    this.value = value;
    this.#restart(this.#pager.search, this.#pager.reverse);
    return this;
  }

  close() {
    this.#pager.stop();
  }

  /** @param {string} search @param {boolean} reverse */
  #restart(search, reverse) {
    this.close();
    this.#pager = new ItemPager(this.key, this.value.type, { search, reverse }, search || !reverse ? null : this.value);
    refresh();
  }

  render() {
    const [pager, { type, groups, length }] = [this.#pager, this.value];
    return html`
      <form class="bar-of-tools" @submit=${submitted(() => this.#restart(this.#typed, pager.reverse))}>
        <label class="inline grow"><input type="text" aria-label="Search in this key" placeholder="Search in this key" enterkeyhint="search"
          @input=${typed((text) => { this.#typed = text; if (!text) this.#restart('', pager.reverse); })} .value=${this.#typed}></label>
        ${type === 'stream' ? tabs('Entry order', [['new', 'Newest first'], ['old', 'Oldest first']], pager.reverse ? 'new' : 'old', (order) => this.#restart(pager.search, order === 'new')) : nothing}
        ${this.edits?.add ? html`<button type="button" @click=${() => this.#set()}>${sign('add')}Add ${this.kind.one}</button>` : nothing}
      </form>
      ${consumerGroups(this.key, groups)}
      ${pager.problem ? problem(pager.problem) : nothing}
      ${this.table.render(pager.rows)}
      <footer class="foot">
        <span class="muted" role="status">${pager.search ? `${plural(pager.rows.length, 'match', 'matches')} in ` : ''}${count(pager.scanned)} of ${count(length ?? pager.scanned)}</span>
        ${pager.isRunning ? html`<button class="small" @click=${() => pager.stop()}>Stop</button>` : nothing}
        ${pager.isRunning || pager.isDone ? nothing : html`<button class="small" @click=${() => pager.more()}>Load more</button>`}
      </footer>`;
  }

  /** @param {Item} item */
  #actions(item) {
    const { key, value: { type }, kind: { one, element } } = this;
    return html`
      ${type === 'vectorset' ? html`<button class="quiet small" @click=${withinRow(() => showVector(key, item.item[0]))}>Vector</button>` : nothing}
      ${element ? html`<button class="quiet icon small" aria-label=${`Download this ${one}`} title="Download"
        @click=${withinRow(() => downloadValue(key, type, element(item)))}>${sign('download')}</button>` : nothing}
      ${this.edits ? html`<button class="quiet icon small danger" aria-label=${`Remove this ${one}`} title="Remove"
        @click=${withinRow(() => this.#remove(item))}>${sign('remove')}</button>` : nothing}`;
  }

  /** @param {Item} [item] */
  async #set(item) {
    const { kind, edits } = this;
    const values = item && kind.values ? kind.values(item.item) : {};
    const done = await change({
      title: item ? `Edit ${kind.one}` : `Add ${kind.one === 'element' || kind.one === 'entry' ? 'an' : 'a'} ${kind.one}`,
      action: item ? 'Save' : 'Add',
      fields: kind.fields.map((field) => ({ ...field, value: typeof values[field.name] === 'string' ? String(values[field.name]) : field.value })),
      words: (given) => (item && edits.replace ? edits.replace(this.key, given, item) : edits.add?.(this.key, given) ?? []),
      failed: this.changed,
      done: 'Saved.',
    });
    if (done) await this.changed();
  }

  /** @param {Item} item */
  async #expire(item) {
    const { expire, one } = this.kind;
    const done = await change({
      title: `Set ${one} TTL`,
      action: 'Set',
      fields: [{ name: 'seconds', label: 'Seconds', type: 'number', hint: `Leave empty to remove the TTL of this ${one}.` }],
      words: ({ seconds }) => expire?.(this.key, item.item, seconds) ?? [],
      done: 'TTL updated.',
      noEffect: `The ${one} no longer exists, or has no TTL to remove.`,
    });
    if (done) await this.changed();
  }

  /** @param {Item} item */
  async #remove(item) {
    const done = await change({
      title: `Remove this ${this.kind.one}`,
      action: 'Remove',
      danger: true,
      words: () => this.edits.remove(this.key, item),
      done: 'Removed.',
      noEffect: `The ${this.kind.one} no longer exists.`,
      failed: this.changed,
    });
    if (done) await this.changed();
  }

  /** @param {Item} item @returns {Promise<Item>} */
  async #withExpiry(item) {
    const expiresAtMs = await this.kind.expiresAtMs?.(this.key, item.item);
    return { ...item, expiresAtMs };
  }

  /**
   * Opens an editor for editable text items, and a read-only decoded view for others.
   *
   * @param {Item} item
   */
  async #open(item) {
    const values = this.kind.values?.(item.item);
    if (this.edits && values && Object.values(values).every((value) => typeof value === 'string')) return this.#set(await this.#withExpiry(item));
    const parts = values ?? (Array.isArray(item.item) ? Object.fromEntries((item.item[1] ?? []).map((/** @type {[Bytes, Bytes]} */ [name, value]) => [toLine(name), value])) : { value: item.item });
    const views = Object.entries(parts).map(([name, value]) => ({ name, view: new TextView(/** @type {Bytes} */ (value), null) }));
    await ask({ title: `View ${this.kind.one}`, wide: true, body: () => html`
      ${values && this.edits ? html`<p class="muted">Binary data and values above 1 MiB cannot be edited as text.</p>` : nothing}
      ${views.map(({ name, view }) => html`<h3>${name}</h3>${view.render()}`)}` });
    return undefined;
  }
}
