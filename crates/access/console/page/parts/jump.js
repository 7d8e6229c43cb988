/** Ctrl+K: keyboard navigation to a view, node or key. */

import { html, nothing } from '../vendor/lit-html.js';
import { go } from '../data/address.js';
import { fromId, toId, toLine } from '../data/bytes.js';
import { state } from '../data/cluster.js';
import { recent } from '../data/recent.js';
import { groups, views } from '../views/all.js';
import { refresh } from './refresh.js';
import { sign } from './signs.js';

/** @typedef {{text: string, hint: string, sign: Parameters<typeof sign>[0], go: () => void}} Place */

let shown = false;
let text = '';
let at = 0;

function open() {
  shown = true;
  text = '';
  at = 0;
  refresh();
  requestAnimationFrame(() => requestAnimationFrame(() => {
    const dialog = document.querySelector('dialog.jump');
    if (dialog instanceof HTMLDialogElement && !dialog.open) dialog.showModal();
  }));
}

function close() {
  shown = false;
  refresh();
}

/** @returns {Place[]} */
function places() {
  const wanted = text.trim().toLowerCase();
  const found = groups.flatMap(({ name, members }) => members.map((view) => ({ view, group: name })))
    .filter(({ view }) => views[view].title.toLowerCase().includes(wanted))
    .map(({ view, group }) => ({ text: views[view].title, hint: group, sign: views[view].sign, go: () => go(view) }));
  if (!wanted) {
    const before = recent().map((id) => ({ text: toLine(fromId(id)), hint: 'recent', sign: /** @type {const} */ ('keys'), go: () => go('keys', { key: id }) }));
    return [...before.slice(0, 5), ...found];
  }
  const nodes = (state.cluster?.nodes ?? []).filter((node) => node.address.includes(wanted)).slice(0, 8)
    .map((node) => ({ text: node.address, hint: node.role, sign: /** @type {const} */ ('topology'), go: () => go('node', { id: node.id }) }));
  return [...found, ...nodes,
    { text: `Key ${text}`, hint: 'open', sign: 'keys', go: () => go('keys', { key: toId(text) }) },
    { text: `Keys matching ${text}`, hint: 'search', sign: 'search', go: () => go('keys', { pattern: text }) }];
}

/** @param {Place} place */
function choose(place) {
  close();
  place.go();
}

/** @param {KeyboardEvent} event */
function keys(event) {
  const all = places();
  if (event.key === 'ArrowDown') at = Math.min(at + 1, all.length - 1);
  else if (event.key === 'ArrowUp') at = Math.max(at - 1, 0);
  else if (event.key === 'Enter' && all[at]) choose(all[at]);
  else return;
  event.preventDefault();
  refresh();
}

/** @param {InputEvent & {currentTarget: HTMLInputElement}} event */
function input(event) {
  text = event.currentTarget.value;
  at = 0;
  refresh();
}

function view() {
  if (!shown) return nothing;
  return html`
    <dialog class="jump" aria-label="Go to a view, a node or a key" @close=${close}>
      <input placeholder="View, node address or key …" aria-label="Go to" role="combobox" aria-expanded="true"
        aria-controls="places" aria-activedescendant=${`place-${at}`} autocomplete="off" spellcheck="false" .value=${text} @input=${input} @keydown=${keys}>
      <ul id="places" role="listbox" aria-label="Results">
        ${places().map((place, index) => html`
          <li id=${`place-${index}`} role="option" aria-selected=${index === at} @click=${() => choose(place)}>
            ${sign(place.sign)}<span class="one-line">${place.text}</span><small>${place.hint}</small></li>`)}
      </ul>
    </dialog>`;
}

addEventListener('keydown', (event) => {
  if (event.key.toLowerCase() !== 'k' || !(event.ctrlKey || event.metaKey)) return;
  event.preventDefault();
  if (shown) close();
  else open();
});

export const jump = { open, render: view, key: /Mac|iP/.test(navigator.platform) ? '⌘ K' : 'Ctrl K' };
