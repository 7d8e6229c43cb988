/** Pub/Sub: subscribes to channels and publishes messages. */

import { html, nothing } from '../vendor/lit-html.js';
import { command, events } from '../data/api.js';
import { toLine } from '../data/bytes.js';
import { clockMs, plural } from '../data/format.js';
import { complain, tell } from '../parts/notice.js';
import { refresh } from '../parts/refresh.js';
import { empty, problem } from '../parts/states.js';
import { Table } from '../parts/table.js';
import { typed } from '../parts/typed.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {{atMs: number, channel: Bytes, message: Bytes}} Message */

const KEPT = 2000;

export class Messages {
  /** Newest first. @type {Message[]} */
  #messages = [];
  #pattern = '*';
  #channel = '';
  #text = '';
  /** @type {AbortController?} */
  #running = null;
  /** @type {unknown} */
  #problem = null;

  /** @type {Table<Message>} */
  #table = new Table('Messages', [
    { title: 'Time', cell: ({ atMs }) => clockMs(atMs), by: ({ atMs }) => atMs },
    { title: 'Channel', cell: ({ channel }) => html`<span class="mono">${toLine(channel)}</span>`, by: ({ channel }) => toLine(channel) },
    { title: 'Message', cell: ({ message }) => html`<code>${toLine(message).slice(0, 500)}</code>`, wide: true },
  ]);

  close() {
    this.#running?.abort();
  }

  #listen = async (/** @type {Event} */ event) => {
    event.preventDefault();
    const stop = new AbortController();
    this.#running = stop;
    this.#problem = null;
    refresh();
    try {
      const query = /[*?[]/.test(this.#pattern) ? { pattern: this.#pattern } : { channel: this.#pattern };
      for await (const message of events('subscribe', { query, signal: stop.signal })) {
        this.#messages = [message, ...this.#messages].slice(0, KEPT);
        refresh();
      }
    } catch (error) {
      this.#problem = error;
    }
    if (this.#running === stop) this.#running = null;
    refresh();
  };

  #send = async (/** @type {Event} */ event) => {
    event.preventDefault();
    try {
      const heard = await command(['PUBLISH', this.#channel, this.#text], { confirm: true });
      tell(heard ? `Published. ${plural(heard, 'client')} on that node received it.` : 'Published.');
      this.#text = '';
    } catch (error) {
      complain(error);
    }
    refresh();
  };

  render() {
    return html`
      <form class="bar-of-tools" @submit=${this.#listen}>
        <label class="inline"><span>Subscribe to</span><input class="mono" required .value=${this.#pattern} ?disabled=${Boolean(this.#running)}
          @input=${typed((value) => { this.#pattern = value; })}></label>
        ${this.#running ? html`<button type="button" @click=${() => this.#running?.abort()}>Stop</button>` : html`<button class="main">Subscribe</button>`}
        <span class="muted">a channel, or a pattern such as news.*</span>
      </form>
      ${this.#problem ? problem(this.#problem) : nothing}
      ${this.#messages.length ? html`<section class="card fill">${this.#table.render(this.#messages)}</section>`
        : empty(this.#running ? 'Subscribed' : 'Not subscribed', this.#running ? 'Messages appear as they arrive. You can publish one below.' : 'Press Subscribe to see messages published to these channels.')}
      <form class="bar-of-tools send" @submit=${this.#send}>
        <label class="inline"><span>Publish to</span><input class="mono" required placeholder="news" .value=${this.#channel} @input=${typed((value) => { this.#channel = value; })}></label>
        <label class="inline grow"><span>Message</span><input .value=${this.#text} @input=${typed((value) => { this.#text = value; })}></label>
        <button>Publish</button>
      </form>`;
  }
}
