/** A node's full INFO output. */

import { html, nothing } from '../vendor/lit-html.js';
import { link } from '../data/address.js';
import { command } from '../data/api.js';
import { Asked } from '../parts/asked.js';
import { chosenNode, nodeChoice } from '../parts/node-choice.js';
import { sign } from '../parts/signs.js';
import { typed } from '../parts/typed.js';

/** @typedef {{title: string, fields: [string, string][]}} Section */

/** @param {string} text @returns {Section[]} */
function sectionsOf(text) {
  /** @type {Section[]} */
  const sections = [];
  for (const line of text.split(/\r?\n/)) {
    if (line.startsWith('#')) sections.push({ title: line.slice(1).trim(), fields: [] });
    else if (line.includes(':')) sections.at(-1)?.fields.push(/** @type {[string, string]} */ (line.split(/:(.*)/s).slice(0, 2)));
  }
  return sections;
}

export class NodeView {
  #id = '';
  #find = '';
  /** @type {Asked<Section[]>} */
  #info = new Asked('node info', async () => sectionsOf(String(await command(['INFO', 'everything'], { node: this.#id }))));

  open() {
    const id = chosenNode()?.id ?? '';
    if (id === this.#id) return;
    this.#id = id;
    void this.#info.again();
  }

  render() {
    if (!this.#id && chosenNode()) this.open();
    return html`
      <div class="bar-of-tools">${nodeChoice()}
        <label class="inline"><span>Find</span><input type="search" placeholder="memory" .value=${this.#find} @input=${typed((value) => { this.#find = value; })}></label>
        <button @click=${this.#info.again}>${sign('again')}Refresh</button>
        <a class="button" href=${link('clients', { id: this.#id })}>Clients</a>
        <a class="button" href=${link('settings', { id: this.#id })}>Settings</a>
      </div>
      ${this.#info.render((sections) => html`<div class="info">${sections.map((section) => this.#section(section))}</div>`)}`;
  }

  /** @param {Section} section */
  #section({ title, fields }) {
    const word = this.#find.toLowerCase();
    const found = fields.filter(([name, value]) => name.includes(word) || value.toLowerCase().includes(word));
    if (!found.length) return nothing;
    return html`
      <section class="card"><h2>${title}</h2>
        <dl>${found.map(([name, value]) => html`<div class=${value.length > 28 ? 'long' : ''}><dt>${name}</dt><dd>${value.replaceAll(',', ', ')}</dd></div>`)}</dl></section>`;
  }
}
