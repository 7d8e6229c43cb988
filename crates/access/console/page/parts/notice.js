/** Toast notifications for results and errors. */

import { html } from '../vendor/lit-html.js';
import { messageOf } from '../data/api.js';
import { refresh } from './refresh.js';
import { sign } from './signs.js';

/** @type {{text: string, bad: boolean}[]} */
let shown = [];

/** @param {{text: string, bad: boolean}} one */
function drop(one) {
  shown = shown.filter((other) => other !== one);
  refresh();
}

/** @param {string} text */
export function tell(text) {
  const one = { text, bad: false };
  shown = [one];
  setTimeout(drop, 5000, one);
  refresh();
}

/**
 * Shows an error until it is dismissed, or a later action succeeds.
 *
 * @param {unknown} error
 */
export function complain(error) {
  shown = [...shown.filter(({ bad }) => bad).slice(-2), { text: messageOf(error), bad: true }];
  refresh();
}

export const notices = () => html`
  <div class="notices" role="status">
    ${shown.map((one) => html`
      <p class=${one.bad ? 'notice bad-notice' : 'notice'}>
        <span>${one.text}</span>
        <button class="quiet icon small" aria-label="Dismiss" @click=${() => drop(one)}>${sign('close')}</button>
      </p>`)}
  </div>`;
