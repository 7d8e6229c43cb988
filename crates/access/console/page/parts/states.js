/** Empty, error, loading and progress states. */

import { html, nothing } from '../vendor/lit-html.js';
import { messageOf } from '../data/api.js';
import { count } from '../data/format.js';

/**
 * @param {string} title
 * @param {unknown} text
 * @param {unknown} [action]
 */
export const empty = (title, text, action = nothing) => html`
  <div class="empty"><h2>${title}</h2><p>${text}</p>${action}</div>`;

/**
 * @param {unknown} error
 * @param {() => void} [again]
 */
export const problem = (error, again) => html`
  <div class="problem" role="alert">
    <p>${messageOf(error)}</p>
    ${again ? html`<button class="small" @click=${again}>Try again</button>` : nothing}
  </div>`;

/**
 * A progress bar. Without a total, only the count advances.
 *
 * @param {string} label
 * @param {number} done
 * @param {number?} [total]
 */
export const progress = (label, done, total) => html`
  <div class="progress">
    <progress aria-label=${label} max=${total || 1} .value=${total ? Math.min(done, total) : 0}></progress>
    <span>${label} ${count(done)}${total ? html` of ${count(total)}` : nothing}</span>
  </div>`;

/**
 * Warns that results are partial because some nodes did not respond.
 *
 * @param {({node: string, error: string} | string)[]} [silent]
 */
export const missing = (silent) => (silent?.length ? html`
  <p class="note">Results are incomplete because some nodes did not respond: ${silent.map((one) => (typeof one === 'string' ? one : one.error)).join('; ')}</p>` : nothing);

/** @param {string} what */
export const loading = (what) => html`<p class="loading" role="status">Loading ${what} …</p>`;

/**
 * An inline bar for a fraction from 0 to 1.
 *
 * @param {number} share
 * @param {string} [colour]
 */
export const bar = (share, colour) => html`
  <span class="bar" aria-hidden="true"><i .style=${`width: ${Math.max(0, Math.min(1, share || 0)) * 100}%${colour ? `; background: ${colour}` : ''}`}></i></span>`;

/** @param {string} colour */
export const swatch = (colour) => html`<i class="swatch" aria-hidden="true" .style=${`background: ${colour}`}></i>`;

/** @param {number} [keys]  The number of keys that could not be measured. */
export const unreadable = (keys) => (keys ? html`<p class="note">Sizes are incomplete: some keys could not be measured. This needs read access to all keys (%R~*).</p>` : nothing);
