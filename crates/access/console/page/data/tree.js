/** Keys as a tree: each part of a name up to the separator is a folder. */

import { toId, toLine } from './bytes.js';

/** @typedef {import('./types.js').KeyRow} KeyRow */
/** @typedef {{name: string, path: string, folders: Map<string, Folder>, keys: KeyRow[], count: number, bytes: number}} Folder */
/** @typedef {{depth: number, folder: Folder, key?: undefined} | {depth: number, key: KeyRow, folder?: undefined}} Line */

/** @param {string} name @param {string} path @returns {Folder} */
const folderOf = (name, path) => ({ name, path, folders: new Map(), keys: [], count: 0, bytes: 0 });

/** Folders with a single key are flattened. */
const ALONE = 1;

export class KeyTree {
  #root = folderOf('', '');
  #known = new Set();

  /** @param {string} separator  If empty, the tree is flat. */
  constructor(separator) {
    this.separator = separator;
  }

  get count() {
    return this.#root.count;
  }

  /** @param {KeyRow[]} keys */
  add(keys) {
    for (const key of keys) {
      // A scan can return a key twice during a slot move.
      const id = toId(key.name);
      if (this.#known.has(id)) continue;
      this.#known.add(id);
      const parts = typeof key.name === 'string' && this.separator ? key.name.split(this.separator) : [''];
      let folder = this.#root;
      count(folder, key);
      for (const part of parts.slice(0, -1)) {
        const path = `${folder.path}${part}${this.separator}`;
        let next = folder.folders.get(part);
        if (!next) {
          next = folderOf(part, path);
          folder.folders.set(part, next);
        }
        count(next, key);
        folder = next;
      }
      folder.keys.push(key);
    }
  }

  /**
   * Returns the rows of the expanded tree, from top to bottom.
   *
   * @param {(path: string) => boolean} isOpen  Whether the folder with this path is open.
   * @param {'name' | 'size'} order
   */
  lines(isOpen, order) {
    /** @type {Line[]} */
    const lines = [];
    /** @param {Folder} folder @param {number} depth */
    const walk = (folder, depth) => {
      const alone = [...folder.folders.values()].filter((one) => one.count <= ALONE).flatMap(keysBelow);
      const folders = [...folder.folders.values()].filter((one) => one.count > ALONE);
      const keys = [...folder.keys, ...alone];
      if (order === 'size') {
        folders.sort((left, right) => right.bytes - left.bytes || right.count - left.count);
        keys.sort((left, right) => (right.bytes ?? 0) - (left.bytes ?? 0));
      } else {
        const compare = folders.length + keys.length > NATURAL_MAX ? plain : natural;
        folders.sort((left, right) => compare(left.name, right.name));
        keys.sort((left, right) => compare(toLine(left.name), toLine(right.name)));
      }
      for (const one of folders) {
        lines.push({ depth, folder: one });
        if (isOpen(one.path)) walk(one, depth + 1);
      }
      for (const key of keys) lines.push({ depth, key });
    };
    walk(this.#root, 0);
    return lines;
  }
}

/** @param {Folder} folder @param {KeyRow} key */
function count(folder, key) {
  folder.count += 1;
  folder.bytes += key.bytes ?? 0;
}

/** @param {Folder} folder @returns {KeyRow[]} */
const keysBelow = (folder) => [...folder.keys, ...[...folder.folders.values()].flatMap(keysBelow)];

/** user:9 before user:10. */
const natural = new Intl.Collator('en', { numeric: true }).compare;
/** @param {string} left @param {string} right */
const plain = (left, right) => (left < right ? -1 : Number(left > right));
/** Maximum number of names for natural sorting, which is ten times slower than plain comparison. */
const NATURAL_MAX = 20_000;
