/** Loads a collection page by page, and keeps the items that match a search. */

import { refresh } from '../parts/refresh.js';
import { post } from './api.js';
import { toLine } from './bytes.js';

/** @typedef {import('./types.js').Value} Value */

const PAGE = 1000;
/** A search pauses after this many further matches. */
const MATCHES_PER_STEP = 200;

/** @param {any} item @param {string[]} parts  Lowercase text that must occur in this order. @returns {boolean} */
function contains(item, parts) {
  if (Array.isArray(item)) return item.some((inner) => contains(inner, parts));
  const text = String(item && typeof item === 'object' ? item.number ?? toLine(item) : item ?? '').toLowerCase();
  let from = 0;
  return parts.every((part) => {
    const at = text.indexOf(part, from);
    from = at + part.length;
    return at >= 0;
  });
}

export class ItemPager {
  /** @type {import('./edits.js').Item[]} */
  rows = [];
  scanned = 0;
  isRunning = false;
  /** @type {unknown} */
  problem = null;
  /** @type {string?} */
  #cursor = '';
  #stop = new AbortController();
  #head = null;
  #previous = null;

  /** @param {import('./types.js').Bytes} key @param {string} type @param {{search: string, reverse: boolean}} options @param {Value?} firstPage */
  constructor(key, type, { search, reverse }, firstPage) {
    this.key = key;
    this.type = type;
    this.search = search;
    this.reverse = reverse;
    if (firstPage) this.#add(firstPage);
    else void this.more();
  }

  get isDone() {
    return this.#cursor === null;
  }

  async more() {
    this.#stop = new AbortController();
    const [{ signal }, enough] = [this.#stop, this.rows.length + MATCHES_PER_STEP];
    [this.isRunning, this.problem] = [true, null];
    try {
      do {
        refresh();
        this.#add(await post('key', { key: this.key, cursor: this.#cursor, count: PAGE, reverse: this.reverse }, signal));
      } while (this.search && !this.isDone && this.rows.length < enough);
    } catch (error) {
      if (!signal.aborted) this.problem = error;
    }
    this.isRunning = false;
    refresh();
  }

  stop() {
    this.#stop.abort();
  }

  /** @param {Value} page */
  #add(page) {
    if (page.type !== this.type) throw new Error(`The key now has the type ${page.type}.`);
    const [rows, parts] = [[...this.rows], this.search.toLowerCase().split('*')];
    for (const item of page.items ?? page.value ?? []) {
      const at = this.scanned;
      this.#head ??= item;
      // The third entry of a hash field is its TTL.
      if (!this.search || contains(Array.isArray(item) ? item.slice(0, 2) : item, parts)) rows.push({ at, item, all: { 0: this.#head, [at - 1]: this.#previous } });
      this.#previous = item;
      this.scanned += 1;
    }
    this.rows = rows;
    this.#cursor = page.cursor ?? null;
  }
}
