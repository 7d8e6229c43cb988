/** Controls for choosing one of several options. */

import { html } from '../vendor/lit-html.js';
import { typed } from './typed.js';

/** @typedef {(label: string, options: string[][], selected: string, choose: (value: string) => void) => unknown} Choice  Options are pairs of a value and its text. */

/** @type {Choice} */
export const tabs = (label, options, selected, choose) => html`
  <div class="choice" role="group" aria-label=${label}>
    ${options.map(([value, text]) => html`<button type="button" aria-pressed=${value === selected} @click=${() => choose(value)}>${text}</button>`)}
  </div>`;

/** @type {Choice} */
export const dropdown = (label, options, selected, choose) => html`
  <label class="inline"><span>${label}</span><select aria-label=${label} @change=${typed(choose)}>
    ${options.map(([value, text = value]) => html`<option value=${value} .selected=${value === selected}>${text}</option>`)}
  </select></label>`;
