/** A node's client connections. */

import { html } from '../vendor/lit-html.js';
import { get } from '../data/api.js';
import { duration, plural, size } from '../data/format.js';
import { Asked } from '../parts/asked.js';
import { change } from '../parts/change.js';
import { chosenNode, nodeChoice } from '../parts/node-choice.js';
import { sign } from '../parts/signs.js';
import { Table } from '../parts/table.js';

/** @typedef {Record<string, string | number>} Client  The fields of CLIENT LIST. */

export class Clients {
  #node = '';
  /** @type {Asked<Client[]>} */
  #clients = new Asked('clients', async () => (await get('clients', { node: this.#node })).entries);

  /** @type {Table<Client>} */
  #table = new Table('Clients', [
    { title: 'Address', cell: ({ addr }) => html`<span class="mono">${addr}</span>`, by: ({ addr }) => addr },
    { title: 'Name', cell: (client) => client.name || html`<span class="muted">${client['lib-name'] || '–'}</span>`, by: ({ name }) => name, wide: true },
    { title: 'User', cell: ({ user }) => user, by: ({ user }) => user, spare: true },
    { title: 'Last command', cell: ({ cmd }) => html`<code>${cmd}</code>`, by: ({ cmd }) => cmd, spare: true },
    { title: 'Idle for', cell: ({ idle }) => duration(Number(idle) * 1000), by: ({ idle }) => Number(idle), number: true },
    { title: 'Connected for', cell: ({ age }) => duration(Number(age) * 1000), by: ({ age }) => Number(age), number: true, spare: true },
    { title: 'Memory', cell: (client) => size(Number(client['tot-mem'] ?? 0)), by: (client) => Number(client['tot-mem'] ?? 0), number: true, spare: true },
    { title: '', cell: (client) => html`<button class="quiet icon small danger" aria-label=${`Disconnect ${client.addr}`} title="Disconnect" @click=${() => this.#kill(client)}>${sign('close')}</button>` },
  ]);

  open() {
    const id = chosenNode()?.id ?? '';
    if (id === this.#node && this.#clients.value) return;
    this.#node = id;
    void this.#clients.again();
  }

  /** @param {Client} client */
  async #kill(client) {
    const done = await change({
      title: `Disconnect ${client.name || client.addr}`, action: 'Disconnect', node: this.#node,
      words: () => ['CLIENT', 'KILL', 'ID', String(client.id)], done: 'Client disconnected. Most clients reconnect automatically.',
      noEffect: 'The client has already disconnected.',
    });
    if (done) await this.#clients.again();
  }

  render() {
    // The node list may load after this view opens.
    if (!this.#node && chosenNode()) this.open();
    return html`
      <div class="bar-of-tools">${nodeChoice()}<button @click=${this.#clients.again}>${sign('again')}Refresh</button>
        <span class="muted">${this.#clients.value ? plural(this.#clients.value.length, 'client') : ''}</span></div>
      ${this.#clients.render((clients) => html`<section class="card fill">${this.#table.render(clients)}</section>`)}`;
  }
}
