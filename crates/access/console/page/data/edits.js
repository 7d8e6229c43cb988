/** Conditional edits: for each change to a value, its commands and the conditions under which they may run. */

import { Problem, post } from './api.js';
import { fromArray, toArguments, toArray } from './bytes.js';
import { show } from './reply.js';

/** @typedef {import('./types.js').Bytes} Bytes */

/**
 * @typedef {object} Condition
 * @property {Bytes[]} arguments  A read of the edited key.
 * @property {unknown} reply  The reply that it must return.
 * @property {(actual: any) => string} conflict  Explains any other reply.
 * @property {boolean} [ifSupported]  Skipped on servers that lack the command.
 */

/** @typedef {{key: Bytes, conditions: Condition[], commands: Bytes[][]}} Edit */

/**
 * @typedef {object} Item  An element of a collection, as shown.
 * @property {number} at
 * @property {any} item
 * @property {Record<number, any>} all  At least the first element and the predecessor, by index.
 * @property {number} [expiresAtMs]  For a hash field or sorted-set member with a TTL.
 */

/**
 * @typedef {object} CollectionEdits
 * @property {(key: Bytes, values: Record<string, string>) => Edit} [add]
 * @property {(key: Bytes, values: Record<string, string>, item: Item) => Edit} [replace]
 * @property {(key: Bytes, item: Item) => Edit} remove
 */

/** Longer list elements are not used to identify a neighbor's position. */
const NEIGHBOR_LENGTH_MAX = 1 << 16;

/**
 * Applies an edit atomically and returns the reply to its last command. Throws on a conflict.
 *
 * @param {Edit} edit
 */
export async function applyEdit(edit) {
  const { replies } = await post('edit', edit).catch((/** @type {Problem} */ error) => {
    const failed = edit.conditions[error.body?.condition];
    throw failed ? new Problem(`Nothing was changed. ${failed.conflict(error.body.actual)}`, error.status) : error;
  });
  for (const reply of replies) if (reply?.error) throw new Problem(reply.error, 200);
  return replies.at(-1);
}

/** @param {Bytes[]} words @param {unknown} reply @param {string} message @returns {Condition} */
const returns = (words, reply, message) => ({ arguments: words, reply, conflict: () => message });

/** @param {string} what @param {Bytes[]} words @param {unknown} reply @returns {Condition} */
const unchanged = (what, words, reply) => ({
  arguments: words,
  reply,
  conflict(actual) {
    if (actual === null) return `The ${what} no longer exists.`;
    const text = show(actual);
    return `Another client has changed the ${what}. It is now ${text.length > 200 ? `${text.slice(0, 200)} …` : text}.`;
  },
});

/**
 * An edit of an existing key. It never recreates a key that has expired.
 *
 * @param {Bytes} key @param {string} type @param {Condition[]} conditions @param {Bytes[][]} commands
 * @returns {Edit}
 */
function editOf(key, type, conditions, commands) {
  /** @param {string} actual */
  const conflict = (actual) => (actual === 'none' ? 'The key has expired or was deleted.' : `The key now has the type ${actual}.`);
  return { key, conditions: [{ arguments: ['TYPE', key], reply: type, conflict }, ...conditions], commands };
}

/** @param {Bytes} key @param {Bytes[]} command @returns {Edit} */
export const createKey = (key, command) => ({
  key,
  conditions: [returns(['TYPE', key], 'none', 'A key with this name already exists.')],
  commands: [command],
});

/** @param {Bytes} key @param {string} type @param {Bytes} shown @param {string} text */
export const replaceValue = (key, type, shown, text) => (type === 'string'
  ? editOf(key, type, [unchanged('value', ['GET', key], shown)], [['SET', key, text, 'KEEPTTL']])
  : editOf(key, type, [unchanged('document', ['JSON.GET', key], shown)], [['JSON.SET', key, '$', text]]));

/** @param {Bytes} key @param {import('./types.js').Value} shown */
export function deleteKey(key, { type, value, cursor }) {
  const read = { string: 'GET', 'ReJSON-RL': 'JSON.GET' }[type];
  return editOf(key, type, read && !cursor && !value.cut ? [unchanged('value', [read, key], value)] : [], [['DEL', key]]);
}

/** @param {number | string | {number: string}} score */
export const scoreText = (score) => (typeof score === 'object' ? score.number : String(score));

/** @param {Bytes} key @param {Bytes} field */
const noField = (key, field) => returns(['HEXISTS', key, field], 0, 'A field with this name already exists.');

/** @param {Bytes} key @param {Item} item */
const sameField = (key, { item: [field, value] }) => unchanged('field', ['HGET', key, field], value);

/** @param {Bytes} key @param {Bytes} member */
const noScore = (key, member) => returns(['ZSCORE', key, member], null, 'This member already exists.');

/** @param {Bytes} key @param {Item} item */
const sameScore = (key, { item: [member, score] }) => unchanged('score', ['ZSCORE', key, member], scoreText(score));

/**
 * After a pop, an equal element may have the index. The head and the predecessor reveal that.
 *
 * @param {Bytes} key @param {Item} item
 */
function sameElement(key, { at, item, all }) {
  const neighbors = (at ? [0, at - 1] : []).filter((index) => JSON.stringify(all[index]).length < NEIGHBOR_LENGTH_MAX);
  return [
    unchanged(`element at index ${at}`, ['LINDEX', key, String(at)], item),
    ...neighbors.map((index) => returns(['LINDEX', key, String(index)], all[index], 'Another client has changed the list before this element.')),
  ];
}

/** @param {Bytes} key @param {string} index */
const noElement = (key, index) => returns(['ARGET', key, index], null, 'An element with this index already exists.');

/** @param {Bytes} key @param {Item} item */
const sameArrayElement = (key, { item: [index, value] }) => unchanged('element', ['ARGET', key, index], value);

/** @param {Bytes} key @param {Item} item */
const sameAttributes = (key, { item: [name, attributes] }) => [
  returns(['VRANGE', key, prefixed('[', name), prefixed('[', name), '1'], [name], 'The element no longer exists.'),
  returns(['VGETATTR', key, name], attributes, 'Another client has changed the attributes.'),
];

/** @param {string} prefix @param {Bytes} name */
const prefixed = (prefix, name) => fromArray(Uint8Array.from([...toArray(prefix), ...toArray(name)]));

/** @type {Record<string, CollectionEdits>} */
export const collectionEdits = {
  hash: {
    add: (key, { field, value }) => editOf(key, 'hash', [noField(key, field)], [['HSET', key, field, value]]),
    replace(key, { field, value }, item) {
      const { item: [oldField], expiresAtMs = -1 } = item;
      const sameTtl = returns(['HPEXPIRETIME', key, 'FIELDS', '1', oldField], [expiresAtMs], 'Another client has changed the TTL of the field.');
      const edit = editOf(key, 'hash', [sameField(key, item), { ...sameTtl, ifSupported: true }], [['HSET', key, field, value]]);
      if (expiresAtMs > 0) edit.commands.push(['HPEXPIREAT', key, String(expiresAtMs), 'FIELDS', '1', field]);
      if (field !== oldField) {
        edit.conditions.push(noField(key, field));
        edit.commands.push(['HDEL', key, oldField]);
      }
      return edit;
    },
    remove: (key, item) => editOf(key, 'hash', [sameField(key, item)], [['HDEL', key, item.item[0]]]),
  },
  list: {
    add: (key, { value }) => editOf(key, 'list', [], [['RPUSH', key, value]]),
    replace: (key, { value }, item) => editOf(key, 'list', sameElement(key, item), [['LSET', key, String(item.at), value]]),
    remove: (key, item) => editOf(key, 'list', sameElement(key, item), removalAt(key, item.at)),
  },
  set: {
    add: (key, { member }) => editOf(key, 'set', [returns(['SISMEMBER', key, member], 0, 'This member already exists.')], [['SADD', key, member]]),
    remove: (key, { item }) => editOf(key, 'set', [returns(['SISMEMBER', key, item], 1, 'The member no longer exists.')], [['SREM', key, item]]),
  },
  zset: {
    add: (key, { member, score }) => editOf(key, 'zset', [noScore(key, member)], [['ZADD', key, validScore(score), member]]),
    replace(key, { member, score }, item) {
      const { item: [oldMember], expiresAtMs = -1 } = item;
      const edit = editOf(key, 'zset', [sameScore(key, item)], [['ZADD', key, validScore(score), member]]);
      if (member !== oldMember) {
        const sameTtl = returns(['ZPEXPIRETIME', key, 'MEMBERS', '1', oldMember], [expiresAtMs], 'Another client has changed the TTL of the member.');
        edit.conditions.push(noScore(key, member), { ...sameTtl, ifSupported: true });
        if (expiresAtMs > 0) edit.commands.push(['ZPEXPIREAT', key, String(expiresAtMs), 'MEMBERS', '1', member]);
        edit.commands.push(['ZREM', key, oldMember]);
      }
      return edit;
    },
    remove: (key, item) => editOf(key, 'zset', [sameScore(key, item)], [['ZREM', key, item.item[0]]]),
  },
  stream: {
    add: (key, { fields }) => editOf(key, 'stream', [], [['XADD', key, '*', ...toArguments(fields)]]),
    remove: (key, { item: [id] }) => editOf(key, 'stream', [], [['XDEL', key, id]]),
  },
  array: {
    add: (key, { index, value }) => editOf(key, 'array', [noElement(key, index)], [['ARSET', key, index, value]]),
    replace(key, { index, value }, item) {
      const [oldIndex] = item.item;
      const edit = editOf(key, 'array', [sameArrayElement(key, item)], [['ARSET', key, index, value]]);
      if (index !== oldIndex) {
        edit.conditions.push(noElement(key, index));
        edit.commands.push(['ARDEL', key, oldIndex]);
      }
      return edit;
    },
    remove: (key, item) => editOf(key, 'array', [sameArrayElement(key, item)], [['ARDEL', key, item.item[0]]]),
  },
  vectorset: {
    replace: (key, { attributes }, item) => editOf(key, 'vectorset', sameAttributes(key, item), [['VSETATTR', key, item.item[0], attributes]]),
    remove: (key, item) => editOf(key, 'vectorset', sameAttributes(key, item), [['VREM', key, item.item[0]]]),
  },
};

/** No command removes by index, so the element is first replaced by a value that no list contains. */
const TOMBSTONE = `removed-${crypto.getRandomValues(new Uint32Array(4)).join('')}`;

/** @param {Bytes} key @param {number} at */
const removalAt = (key, at) => (at ? [['LSET', key, String(at), TOMBSTONE], ['LREM', key, '1', TOMBSTONE]] : [['LPOP', key]]);

/**
 * A transaction continues after an error, so a rename with an invalid score would only remove the member.
 *
 * @param {string} text
 */
function validScore(text) {
  if (/^[+-]?inf$/i.test(text)) return text;
  if (!text.trim() || !Number.isFinite(Number(text))) throw new Error('The score must be a number, inf or -inf.');
  return String(Number(text));
}

/**
 * Formats a TTL for EXPIRE and HEXPIRE, which delete the data if it is not positive.
 *
 * @param {number} seconds
 */
export function validTtl(seconds) {
  if (!(seconds >= 1)) throw new Error('The TTL must be at least one second.');
  return String(Math.round(seconds));
}
