/** Viewer and editor for collections. `kinds` defines the columns and form fields for each type. */

import { html, nothing } from '../vendor/lit-html.js';
import { command } from '../data/api.js';
import { toLine } from '../data/bytes.js';
import { collectionEdits, scoreText, validTtl } from '../data/edits.js';
import { count, duration } from '../data/format.js';
import { objectOf } from '../data/reply.js';
import { change } from '../parts/change.js';
import { ask } from '../parts/dialog.js';
import { complain } from '../parts/notice.js';
import { sign } from '../parts/signs.js';
import { Table } from '../parts/table.js';
import { TextView } from './text.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {import('../data/types.js').Value} Value */
/** @typedef {import('../parts/change.js').Field} Field */
/** @typedef {import('../data/edits.js').Item} Item */

/**
 * @typedef {object} Kind
 * @property {import('../parts/table.js').Column<Item>[]} columns
 * @property {Field[]} fields  The form fields of an item.
 * @property {(item: any) => Record<string, Bytes>} [values]  Returns the field values of an existing item.
 * @property {(key: Bytes, item: any, seconds: string) => Bytes[]} [expire]  Only for types with per-item TTLs.
 * @property {string} one
 */

/** @param {Bytes} value */
const text = (value) => html`<span class="mono">${toLine(value).slice(0, 500)}</span>`;

/** @type {Record<string, Kind>} */
export const kinds = {
  hash: {
    one: 'field',
    columns: [
      { title: 'Field', cell: ({ item }) => text(item[0]), by: ({ item }) => toLine(item[0]) },
      { title: 'Value', cell: ({ item }) => text(item[1]), by: ({ item }) => toLine(item[1]), wide: true },
    ],
    fields: [{ name: 'field', label: 'Field' }, { name: 'value', label: 'Value', type: 'text' }],
    values: ([field, value]) => ({ field, value }),
    expire: (key, [field], seconds) => (seconds ? ['HEXPIRE', key, validTtl(Number(seconds)), 'FIELDS', '1', field] : ['HPERSIST', key, 'FIELDS', '1', field]),
  },
  list: {
    one: 'element',
    columns: [
      { title: 'Index', cell: ({ at }) => count(at), number: true },
      { title: 'Element', cell: ({ item }) => text(item), by: ({ item }) => toLine(item), wide: true },
    ],
    fields: [{ name: 'value', label: 'Element', type: 'text' }],
    values: (value) => ({ value }),
  },
  set: {
    one: 'member',
    columns: [{ title: 'Member', cell: ({ item }) => text(item), by: ({ item }) => toLine(item), wide: true }],
    fields: [{ name: 'member', label: 'Member', type: 'text' }],
  },
  zset: {
    one: 'member',
    columns: [
      { title: 'Score', cell: ({ item }) => scoreText(item[1]), by: ({ item }) => Number(scoreText(item[1]).replace('inf', 'Infinity')), number: true },
      { title: 'Member', cell: ({ item }) => text(item[0]), by: ({ item }) => toLine(item[0]), wide: true },
    ],
    fields: [{ name: 'score', label: 'Score', value: '0' }, { name: 'member', label: 'Member' }],
    values: ([member, score]) => ({ member, score: scoreText(score) }),
  },
  stream: {
    one: 'entry',
    columns: [
      { title: 'ID', cell: ({ item }) => text(item[0]), by: ({ item }) => item[0] },
      { title: 'Fields', cell: ({ item }) => fields(item[1]), wide: true },
    ],
    fields: [{ name: 'fields', label: 'Fields', type: 'text', hint: 'As on the command line: type click page "/a b"' }],
  },
};

/** @param {[Bytes, Bytes][]} pairs */
const fields = (pairs) => pairs.map(([name, value]) => html`<span class="pair mono"><b>${toLine(name)}</b> ${toLine(value).slice(0, 200)}</span>`);

/**
 * Wraps a button's handler so that the click does not propagate to the row.
 *
 * @param {() => Promise<void>} call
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
      spare: true,
      cell: (item) => html`<button class="quiet small" @click=${withinRow(() => this.#expire(item))}>${item.item[2] ? duration(item.item[2]) : 'never'}</button>`,
    }] : [];
    this.table = new Table('Value', [...this.kind.columns, ...expiry, {
      title: '',
      cell: (item) => html`<button class="quiet icon small danger" aria-label=${`Remove this ${this.kind.one}`} title="Remove"
        @click=${withinRow(() => this.#remove(item))}>${sign('remove')}</button>`,
    }], { onRow: (item) => void this.#open(item).catch(complain) });
  }

  /** @type {{of: any, rows: Item[]}} */
  #rows = { of: null, rows: [] };

  render() {
    const { value } = this;
    if (this.#rows.of !== value.value) {
      this.#rows = { of: value.value, rows: value.value.map((/** @type {any} */ item, /** @type {number} */ at) => ({ at, item, all: value.value })) };
    }
    return html`
      <div class="bar-of-tools"><button @click=${() => this.#set()}>${sign('add')}Add ${this.kind.one}</button></div>
      ${value.groups?.length ? groups(value.groups) : nothing}
      ${this.table.render(this.#rows.rows)}`;
  }

  /** @param {Item} [item] */
  async #set(item) {
    const { kind, edits } = this;
    const values = item && kind.values ? kind.values(item.item) : {};
    const done = await change({
      title: item ? `Edit ${kind.one}` : `Add ${kind.one === 'element' || kind.one === 'entry' ? 'an' : 'a'} ${kind.one}`,
      action: item ? 'Save' : 'Add',
      fields: kind.fields.map((field) => ({ ...field, value: typeof values[field.name] === 'string' ? String(values[field.name]) : field.value })),
      words: (given) => (item && edits.replace ? edits.replace(this.key, given, item) : edits.add(this.key, given)),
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
    if (!this.kind.expire || item.item[2] === null) return item;
    const [expiresAtMs] = await command(['HPEXPIRETIME', this.key, 'FIELDS', '1', item.item[0]]);
    return { ...item, expiresAtMs };
  }

  /**
   * Opens an editor for editable text items, and a read-only decoded view for others.
   *
   * @param {Item} item
   */
  async #open(item) {
    const values = this.kind.values?.(item.item);
    if (values && Object.values(values).every((value) => typeof value === 'string')) return this.#set(await this.#withExpiry(item));
    const parts = values ?? (Array.isArray(item.item) ? Object.fromEntries((item.item[1] ?? []).map((/** @type {[Bytes, Bytes]} */ [name, value]) => [toLine(name), value])) : { value: item.item });
    const views = Object.entries(parts).map(([name, value]) => ({ name, view: new TextView(/** @type {Bytes} */ (value), null) }));
    await ask({ title: `View ${this.kind.one}`, wide: true, body: () => views.map(({ name, view }) => html`<h3>${name}</h3>${view.render()}`) });
    return undefined;
  }
}

/** @param {any[]} all */
const groups = (all) => html`
  <details class="groups" open>
    <summary>Consumer groups</summary>
    <table>
      <thead><tr><th scope="col">Group</th><th scope="col" class="number">Consumers</th><th scope="col" class="number">Pending</th><th scope="col" class="number">Lag</th><th scope="col">Last delivered</th></tr></thead>
      <tbody>${all.map(objectOf).map((group) => html`
        <tr><td class="mono">${toLine(group.name)}</td><td class="number">${count(group.consumers)}</td><td class="number">${count(group.pending)}</td>
          <td class="number">${count(group.lag)}</td><td class="mono">${group.lastDeliveredId ?? group['last-delivered-id'] ?? ''}</td></tr>`)}</tbody>
    </table>
  </details>`;

