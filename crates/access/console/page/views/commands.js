/** The command line, with completion, inline help, node selection and confirmation of dangerous commands. */

import { html, nothing } from '../vendor/lit-html.js';
import { get, messageOf, post } from '../data/api.js';
import { toArguments } from '../data/bytes.js';
import { nodeName, state } from '../data/cluster.js';
import { duration } from '../data/format.js';
import { show } from '../data/reply.js';
import { session } from '../data/session.js';
import { allowChanges, readOnlyNote } from '../parts/change.js';
import { ask } from '../parts/dialog.js';
import { refresh } from '../parts/refresh.js';
import { typed } from '../parts/typed.js';

/** @typedef {{line: string, text: string, bad: boolean, node?: string, ms?: number}} Entry */
/** @typedef {Record<string, import('../data/types.js').CommandHelp>} Help */

const SUGGESTIONS = 8;
const KEPT = 200;

/** Command output, preserved across view changes. @type {Entry[]} */
let entries = [];
/** @type {string[]} */
const history = [];

export class Commands {
  /** @type {Help} */
  #help = {};
  #line = '';
  #node = '';
  /** Index of the selected suggestion. */
  #at = -1;
  /** Position in the command history. */
  #back = 0;
  #busy = false;

  constructor() {
    get('commands').then((help) => {
      this.#help = help;
      refresh();
    }).catch(() => {
      // Continue without completion.
    });
  }

  /** @param {URLSearchParams} params */
  open(params) {
    this.#line = params.get('line') ?? this.#line;
    this.#focus();
  }

  #focus() {
    requestAnimationFrame(() => requestAnimationFrame(() => {
      document.getElementById('command')?.focus();
      const output = document.querySelector('.terminal');
      output?.scrollTo(0, output.scrollHeight);
    }));
  }

  #suggestions() {
    const start = this.#line.trimStart().toUpperCase();
    if (!start || this.#at === -2) return [];
    return Object.keys(this.#help).filter((name) => name.startsWith(start) && name !== start.trimEnd()).toSorted().slice(0, SUGGESTIONS);
  }

  /** Returns help for the command being typed. */
  #current() {
    const words = this.#line.trim().toUpperCase().split(/\s+/);
    for (const name of [words.slice(0, 2).join(' '), words[0]]) {
      if (name && this.#help[name]) return { name, ...this.#help[name] };
    }
    return null;
  }

  /** @param {string} name */
  #take(name) {
    this.#line = `${name} `;
    this.#at = -1;
    refresh();
    this.#focus();
  }

  #keys = (/** @type {KeyboardEvent} */ event) => {
    const suggestions = this.#suggestions();
    if (event.key === 'Tab' && !event.shiftKey && suggestions.length) this.#take(suggestions[Math.max(0, this.#at)]);
    else if (event.key === 'Enter' && this.#at >= 0 && suggestions[this.#at]) this.#take(suggestions[this.#at]);
    else if (event.key === 'Escape') this.#at = -2;
    else if (event.key === 'ArrowDown' && suggestions.length) this.#at = Math.min(this.#at + 1, suggestions.length - 1);
    else if (event.key === 'ArrowUp' && this.#at >= 0) this.#at -= 1;
    else if (event.key === 'ArrowUp' && this.#back < history.length) this.#recall(this.#back + 1);
    else if (event.key === 'ArrowDown' && this.#back > 0) this.#recall(this.#back - 1);
    else if (event.key === 'l' && event.ctrlKey) entries = [];
    else return;
    event.preventDefault();
    refresh();
  };

  /** @param {number} back */
  #recall(back) {
    this.#back = back;
    this.#line = back ? history[history.length - back] : '';
    this.#at = -2;
  }

  #submit = async (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    const line = this.#line.trim();
    if (!line || this.#busy) return;
    if (history.at(-1) !== line) history.push(line);
    this.#line = '';
    this.#at = -1;
    this.#back = 0;
    this.#busy = true;
    refresh();
    const entry = await this.#run(line).catch((error) => ({ line, text: messageOf(error), bad: true }));
    if (entry) entries = [...entries.slice(1 - KEPT), entry];
    this.#busy = false;
    refresh();
    this.#focus();
  };

  /** @param {string} line @returns {Promise<Entry?>} */
  async #run(line) {
    const words = toArguments(line);
    const said = /** @type {import('../data/types.js').Explanation} */ (await post('explain', { arguments: words }));
    // Writes need confirmation only if they are dangerous or the session is read-only.
    const dangerous = said.dangerous && said.writes;
    if (dangerous || (said.writes && session.value?.readOnly)) {
      const agreed = await ask({
        title: dangerous ? 'Dangerous command' : 'Write command',
        action: 'Run command',
        danger: dangerous,
        body: () => html`<div class="preview"><code>${line}</code><p>${said.what}</p></div>${readOnlyNote()}`,
      });
      if (!agreed) {
        this.#line = line;
        return null;
      }
      await allowChanges();
    }
    const answer = await post('command', { arguments: words, ...(this.#node ? { node: this.#node } : {}), confirm: dangerous });
    const bad = Boolean(answer.reply && typeof answer.reply === 'object' && 'error' in answer.reply);
    return { line, text: show(answer.reply, { plain: true }), bad, node: answer.node, ms: answer.ms };
  }

  render() {
    const suggestions = this.#suggestions();
    const current = this.#current();
    return html`
      <div class="card terminal-card">
        <div class="terminal" role="log" aria-label="Replies" tabindex="0">
          ${entries.length ? entries.map((entry) => html`
            <div class="entry">
              <p class="typed"><code>${entry.line}</code><small>${entry.node ? nodeName(entry.node) : nothing}${entry.ms == null ? nothing : html` · ${duration(entry.ms)}`}</small></p>
              <pre class=${entry.bad ? 'bad' : ''}>${entry.text}</pre>
            </div>`) : html`
            <div class="hints"><p>Replies appear here. Commands are routed to the node that owns the key.</p>
              <p><kbd>Tab</kbd> completes, <kbd>↑</kbd> recalls previous commands, <kbd>Ctrl L</kbd> clears.</p>
              <p>${['INFO memory', 'SCAN 0', 'CLUSTER NODES'].map((line) => html`<button class="small" @click=${() => { this.#line = line; refresh(); this.#focus(); }}>${line}</button> `)}</p></div>`}
        </div>
        <form class="prompt" @submit=${this.#submit}>
          ${suggestions.length ? html`
            <ul id="suggestions" class="suggestions" role="listbox" aria-label="Commands">
              ${suggestions.map((name, at) => html`
                <li id=${`suggestion-${at}`} role="option" aria-selected=${at === this.#at} @click=${() => this.#take(name)}>
                  <code>${name}</code><small class="one-line">${this.#help[name].summary}</small></li>`)}
            </ul>` : nothing}
          <p class="help">${current ? html`<code>${current.syntax ?? current.name}</code> <span>${current.summary}</span>` : html`<span>Type a command</span>`}</p>
          <div class="prompt-line">
            <input id="command" class="mono" aria-label="Command" role="combobox" aria-autocomplete="list" aria-expanded=${suggestions.length > 0}
              aria-controls="suggestions" aria-activedescendant=${this.#at >= 0 ? `suggestion-${this.#at}` : nothing}
              placeholder="GET user:1" autocomplete="off" autocapitalize="off" spellcheck="false" .value=${this.#line}
              @input=${typed((value) => { this.#line = value; this.#at = -1; })} @keydown=${this.#keys}>
            <select aria-label="Node" @change=${typed((value) => { this.#node = value; })}>
              <option value="">Route by key</option>
              ${(state.cluster?.nodes ?? []).map((node) => html`<option value=${node.id}>${node.address} (${node.role})</option>`)}
            </select>
            <button class="main" ?disabled=${this.#busy}>Run</button>
          </div>
        </form>
      </div>`;
  }
}
