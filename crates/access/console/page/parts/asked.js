/** A reloadable request to the back end, with loading and error states. */

import { messageOf } from '../data/api.js';
import { refresh } from './refresh.js';
import { loading, problem } from './states.js';

/** @template T */
export class Asked {
  /** @type {T?} */
  value = null;
  /** @type {string?} */
  problem = null;
  busy = false;
  #latest = 0;

  /** @param {string} what  Name shown while loading. @param {() => Promise<T>} ask */
  constructor(what, ask) {
    this.what = what;
    this.ask = ask;
  }

  again = async () => {
    this.#latest += 1;
    const mine = this.#latest;
    this.busy = true;
    refresh();
    try {
      const value = await this.ask();
      if (mine !== this.#latest) return;
      this.value = value;
      this.problem = null;
    } catch (error) {
      if (mine !== this.#latest) return;
      this.problem = messageOf(error);
    }
    this.busy = false;
    refresh();
  };

  /** @param {(value: T) => unknown} show */
  render(show) {
    if (this.problem) return problem(this.problem, this.again);
    return this.value === null ? loading(this.what) : show(this.value);
  }
}
