/** The columns and form fields of each collection type. */

import { html } from '../vendor/lit-html.js';
import { command } from '../data/api.js';
import { toLine } from '../data/bytes.js';
import { scoreText, validTtl } from '../data/edits.js';
import { count } from '../data/format.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {import('../parts/change.js').Field} Field */
/** @typedef {import('../data/edits.js').Item} Item */

/**
 * @typedef {object} Kind
 * @property {import('../parts/table.js').Column<Item>[]} columns
 * @property {Field[]} fields  The form fields of an item.
 * @property {(item: any) => Record<string, Bytes>} [values]  Returns the field values of an existing item.
 * @property {(key: Bytes, item: any, seconds: string) => Bytes[]} [expire]  Only for types with per-item TTLs.
 * @property {(key: Bytes, item: any) => Promise<number>} [expiresAtMs]  Reads an item's expiry time; negative if it has none.
 * @property {(item: Item) => Bytes} [element]  Identifies an item in a download.
 * @property {string} one
 */

/** @param {Bytes} value */
const text = (value) => html`<span class="mono">${toLine(value).slice(0, 500)}</span>`;

/** @type {Record<string, Kind>} */
export const kinds = {
  hash: {
    one: 'field',
    element: ({ item }) => item[0],
    columns: [
      { title: 'Field', cell: ({ item }) => text(item[0]), by: ({ item }) => toLine(item[0]) },
      { title: 'Value', cell: ({ item }) => text(item[1]), by: ({ item }) => toLine(item[1]), wide: true },
    ],
    fields: [{ name: 'field', label: 'Field' }, { name: 'value', label: 'Value', type: 'text' }],
    values: ([field, value]) => ({ field, value }),
    expire: (key, [field], seconds) => (seconds ? ['HEXPIRE', key, validTtl(Number(seconds)), 'FIELDS', '1', field] : ['HPERSIST', key, 'FIELDS', '1', field]),
    expiresAtMs: async (key, [field, , ttl]) => (ttl === null ? -1 : (await command(['HPEXPIRETIME', key, 'FIELDS', '1', field]))[0]),
  },
  list: {
    one: 'element',
    element: ({ at }) => String(at),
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
    // Other servers lack this command. The edit checks the result again wherever it exists.
    expiresAtMs: (key, [member]) => command(['ZPEXPIRETIME', key, 'MEMBERS', '1', member]).then(([at]) => at, () => -1),
  },
  stream: {
    one: 'entry',
    columns: [
      { title: 'ID', cell: ({ item }) => text(item[0]) },
      { title: 'Fields', cell: ({ item }) => fields(item[1]), wide: true },
    ],
    fields: [{ name: 'fields', label: 'Fields', type: 'text', hint: 'As on the command line: type click page "/a b"' }],
  },
  array: {
    one: 'element',
    element: ({ item }) => item[0],
    columns: [
      { title: 'Index', cell: ({ item }) => item[0], by: ({ at }) => at, number: true },
      { title: 'Element', cell: ({ item }) => text(item[1]), by: ({ item }) => toLine(item[1]), wide: true },
    ],
    fields: [{ name: 'index', label: 'Index', required: true }, { name: 'value', label: 'Element', type: 'text' }],
    values: ([index, value]) => ({ index, value }),
  },
  vectorset: {
    one: 'element',
    columns: [
      { title: 'Element', cell: ({ item }) => text(item[0]), by: ({ item }) => toLine(item[0]) },
      { title: 'Attributes', cell: ({ item }) => text(item[1] ?? ''), wide: true },
    ],
    fields: [{ name: 'attributes', label: 'Attributes', type: 'text' }],
    values: ([, attributes]) => ({ attributes: attributes ?? '' }),
  },
  'TopK-TYPE': {
    one: 'item',
    columns: [
      { title: 'Item', cell: ({ item }) => text(item[0]), by: ({ item }) => toLine(item[0]), wide: true },
      { title: 'Estimated count', cell: ({ item }) => count(item[1]), by: ({ item }) => item[1], number: true },
    ],
    fields: [],
    values: ([item]) => ({ item }),
  },
  trietype0: {
    one: 'suggestion',
    columns: [{ title: 'Top suggestions', cell: ({ item }) => text(item), wide: true }],
    fields: [],
  },
};

/** @param {[Bytes, Bytes][]} pairs */
const fields = (pairs) => pairs.map(([name, value]) => html`<span class="pair mono"><b>${toLine(name)}</b> ${toLine(value).slice(0, 200)}</span>`);
