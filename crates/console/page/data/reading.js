/** Reads the cluster's keys page by page, as many as are asked for, and says how far it is. */

import { refresh } from '../parts/refresh.js';
import { post } from './api.js';
import { toId } from './bytes.js';
import { KeyTree } from './tree.js';

/** @typedef {import('./types.js').KeyRow} KeyRow */
/** @typedef {{pattern: string, type: string, separator: string, sizes: boolean}} Wanted */

/** More keys than that are no help to anybody, and the browser would grow slow. */
const KEYS_MAX = 200_000;

export class Reading {
  scanned = 0;
  total = 0;
  running = false;
  /** @type {unknown} */
  problem = null;
  /** Nodes that did not answer. @type {string[]} */
  missing = [];
  /** Rises with what is known. */
  version = 0;
  /** @type {string?} */
  #cursor = '';
  #stop = new AbortController();
  /** Keys whose type has been asked for. @type {WeakSet<KeyRow>} */
  #asked = new WeakSet();
  #asking = false;

  /** @param {Wanted} wanted */
  constructor(wanted) {
    this.wanted = wanted;
    this.tree = new KeyTree(wanted.separator);
  }

  get done() {
    return this.#cursor === null;
  }

  get full() {
    return this.tree.count >= KEYS_MAX;
  }

  /**
   * Reads on until so many more keys are known.
   *
   * @param {number} more
   */
  async read(more) {
    if (this.running || this.done) return;
    this.running = true;
    this.problem = null;
    this.#stop = new AbortController();
    const { signal } = this.#stop;
    const enough = Math.min(KEYS_MAX, this.tree.count + more);
    refresh();
    try {
      while (!signal.aborted && !this.done && this.tree.count < enough) {
        const { pattern, type, sizes } = this.wanted;
        const page = await post('keys', {
          ...(pattern ? { pattern } : {}),
          ...(type ? { type } : {}),
          ...(this.#cursor ? { cursor: this.#cursor } : {}),
          count: Math.min(1000, enough - this.tree.count),
          sizes,
        }, signal);
        this.tree.add(page.keys);
        this.scanned += page.scanned ?? page.keys.length;
        this.total = page.total;
        if (page.missing?.length) this.missing = page.missing;
        this.#cursor = page.cursor;
        this.version += 1;
        refresh();
      }
    } catch (error) {
      if (!signal.aborted) this.problem = error;
    }
    this.running = false;
    refresh();
  }

  /**
   * Asks for type and end of keys that have come onto the screen. While somebody scrolls, one question is under way.
   *
   * @param {KeyRow[]} seen
   */
  async describe(seen) {
    const unknown = seen.filter((key) => !key.type && !this.#asked.has(key));
    if (this.#asking || !unknown.length) return;
    this.#asking = true;
    for (const key of unknown) this.#asked.add(key);
    try {
      /** @type {{keys: KeyRow[]}} */
      const { keys } = await post('key-facts', { names: unknown.map((key) => key.name) });
      const facts = new Map(keys.map((key) => [toId(key.name), key]));
      for (const key of unknown) Object.assign(key, facts.get(toId(key.name)));
    } catch (error) {
      this.problem = error;
    }
    this.#asking = false;
    refresh();
  }

  stop() {
    this.#stop.abort();
  }
}
