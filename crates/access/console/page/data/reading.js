/** Scans the cluster's keys page by page, on demand, and tracks progress. */

import { refresh } from '../parts/refresh.js';
import { post } from './api.js';
import { toId } from './bytes.js';
import { KeyTree } from './tree.js';

/** @typedef {import('./types.js').KeyRow} KeyRow */
/** @typedef {{pattern: string, type: string, separator: string, sizes: boolean}} Wanted */

/** Maximum number of loaded keys. More would slow the browser down. */
const KEYS_MAX = 200_000;

export class Reading {
  scanned = 0;
  total = 0;
  running = false;
  /** @type {unknown} */
  problem = null;
  /** Nodes that did not respond. @type {string[]} */
  missing = [];
  /** Incremented for each loaded page. */
  version = 0;
  /** @type {string?} */
  #cursor = '';
  #stop = new AbortController();
  /** Keys whose type has been requested. @type {WeakSet<KeyRow>} */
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
   * Continues the scan until `more` additional keys are loaded.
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
   * Fetches the type and TTL of visible keys, with at most one request in flight.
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
