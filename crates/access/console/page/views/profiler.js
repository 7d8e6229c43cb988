/** Streams a node's commands with MONITOR. Stops automatically, because monitoring slows the node down. */

import { html, nothing } from '../vendor/lit-html.js';
import { events } from '../data/api.js';
import { quoted } from '../data/bytes.js';
import { clockMs, count, plural } from '../data/format.js';
import { chosenNode, nodeChoice } from '../parts/node-choice.js';
import { refresh } from '../parts/refresh.js';
import { empty, problem, progress } from '../parts/states.js';
import { Table } from '../parts/table.js';
import { typed } from '../parts/typed.js';

/** @typedef {{atMs: number, db: number, client: string, arguments: import('../data/types.js').Bytes[]}} Seen */

const KEPT = 5000;

export class Profiler {
  /** Newest first. @type {Seen[]} */
  #seen = [];
  #all = 0;
  #filter = '';
  #seconds = 10;
  /** @type {AbortController?} */
  #running = null;
  #begunMs = 0;
  /** @type {unknown} */
  #problem = null;

  /** @type {Table<Seen>} */
  #table = new Table('Commands', [
    { title: 'Time', cell: ({ atMs }) => clockMs(atMs), by: ({ atMs }) => atMs },
    { title: 'Command', cell: (one) => html`<code>${one.arguments.map(quoted).join(' ').slice(0, 400)}</code>`, by: (one) => quoted(one.arguments[0] ?? '').toUpperCase(), wide: true },
    { title: 'Client', cell: ({ client }) => client, by: ({ client }) => client, spare: true },
  ]);

  close() {
    this.#running?.abort();
  }

  #start = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const stop = new AbortController();
    this.#running = stop;
    this.#seen = [];
    this.#all = 0;
    this.#problem = null;
    this.#begunMs = Date.now();
    refresh();
    try {
      const query = { node: chosenNode()?.id, filter: this.#filter, seconds: this.#seconds };
      /** @type {Seen[]} */
      let fresh = [];
      const put = () => {
        if (fresh.length) this.#seen = [...fresh.toReversed(), ...this.#seen].slice(0, KEPT);
        fresh = [];
        refresh();
      };
      const timer = setInterval(put, 250);
      try {
        for await (const one of events('monitor', { query, signal: stop.signal })) {
          this.#all += one.skipped ?? 1;
          if (one.skipped) continue;
          fresh.push(one);
          if (fresh.length > KEPT) fresh.splice(0, fresh.length - KEPT);
        }
      } finally {
        clearInterval(timer);
        put();
      }
    } catch (error) {
      this.#problem = error;
    }
    if (this.#running === stop) this.#running = null;
    refresh();
  };

  render() {
    const running = Boolean(this.#running);
    return html`
      <form class="bar-of-tools" @submit=${this.#start}>
        ${nodeChoice()}
        <label class="inline"><span>Filter</span><input placeholder="text, such as user:1" .value=${this.#filter} @input=${typed((value) => { this.#filter = value; })}></label>
        <label class="inline"><span>Duration</span><select @change=${typed((value) => { this.#seconds = Number(value); })}>
          ${[5, 10, 30, 60].map((seconds) => html`<option value=${seconds} .selected=${seconds === this.#seconds}>${seconds} seconds</option>`)}</select></label>
        ${running ? html`<button type="button" @click=${() => this.#running?.abort()}>Stop</button>` : html`<button class="main">Start</button>`}
      </form>
      ${this.#problem ? problem(this.#problem) : nothing}
      ${running ? progress('Seconds', Math.min(this.#seconds, Math.round((Date.now() - this.#begunMs) / 1000)), this.#seconds) : nothing}
      ${this.#all ? html`
        <p class="muted">${plural(this.#all, 'command')}${this.#all > this.#seen.length ? `, ${count(this.#seen.length)} shown` : ''}</p>
        <section class="card fill">${this.#table.render(this.#seen)}</section>`
        : empty(running ? 'No commands yet' : 'Monitor commands in real time', running ? 'Commands appear as the node executes them.'
          : 'Select a node and press Start. The profiler stops automatically, because it slows down a busy node.')}`;
  }
}
