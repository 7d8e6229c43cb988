/** Shows a node's settings and changes them on that node or cluster-wide. */

import { html } from '../vendor/lit-html.js';
import { change as changeAddress } from '../data/address.js';
import { get } from '../data/api.js';
import { state } from '../data/cluster.js';
import { session } from '../data/session.js';
import { Asked } from '../parts/asked.js';
import { change } from '../parts/change.js';
import { chosenNode, nodeChoice } from '../parts/node-choice.js';
import { empty } from '../parts/states.js';
import { Table } from '../parts/table.js';
import { typed } from '../parts/typed.js';

/** @typedef {{name: string, value: string}} Setting */

export class Settings {
  #node = '';
  #find = '';
  /** @type {{of: Setting[]?, find: string, rows: Setting[]}} */
  #found = { of: null, find: '', rows: [] };
  /** @type {Asked<Setting[]>} */
  #settings = new Asked('settings', async () => (await get('settings', { node: this.#node })).entries);

  /** @type {Table<Setting>} */
  #table = new Table('Settings', [
    { title: 'Setting', cell: ({ name }) => html`<span class="mono">${name}</span>`, by: ({ name }) => name },
    { title: 'Value', cell: ({ value }) => (value === '' ? html`<span class="muted">(empty)</span>` : html`<code>${value}</code>`), by: ({ value }) => value, wide: true },
  ], { onRow: (setting) => void this.#change(setting) });

  /** @param {URLSearchParams} params */
  open(params) {
    this.#find = params.get('find') ?? '';
    const id = chosenNode()?.id ?? '';
    if (id === this.#node && this.#settings.value) return;
    this.#node = id;
    void this.#settings.again();
  }

  /** @param {Setting} setting */
  async #change({ name, value }) {
    const shared = session.value?.product === 'slotward' && Boolean(state.cluster?.sentinels.length);
    // Saving the placeholder would make it the password.
    const isSecret = value === '••••';
    const done = await change({
      title: name, action: 'Set', node: this.#node,
      fields: [
        isSecret ? { name: 'value', label: 'New value', type: 'password', required: true, hint: 'To remove it, use the command line.' } : { name: 'value', label: 'Value', value },
        ...(shared ? [{ name: 'where', label: 'Apply to', choices: /** @type {[string, string][]} */ ([['node', 'this node, until it restarts'], ['all', 'all nodes, permanently']]) }] : []),
      ],
      words: (given) => (given.where === 'all' ? ['SLOTWARD', 'SETTINGS', 'SET', name, given.value] : ['CONFIG', 'SET', name, given.value]),
      done: `${name} updated.`,
    });
    if (done) await this.#settings.again();
  }

  /** @param {Setting[]} all */
  #rows(all) {
    if (this.#found.of !== all || this.#found.find !== this.#find) {
      const word = this.#find.toLowerCase();
      this.#found = { of: all, find: this.#find, rows: all.filter(({ name, value }) => name.includes(word) || value.toLowerCase().includes(word)) };
    }
    return this.#found.rows;
  }

  render() {
    if (!this.#node && chosenNode()) this.open(new URLSearchParams({ find: this.#find }));
    return html`
      <div class="bar-of-tools">${nodeChoice()}
        <label class="inline"><span>Find</span><input type="search" placeholder="memory" .value=${this.#find} @input=${typed((value) => changeAddress({ find: value }))}></label></div>
      ${this.#settings.render((settings) => {
        const rows = this.#rows(settings);
        return rows.length ? html`<section class="card fill">${this.#table.render(rows)}</section>` : empty('No matching settings', html`No setting has <code>${this.#find}</code> in its name or value.`);
      })}`;
  }
}
