/** The reply of an info command, as a list of names and values. */

import { html } from '../vendor/lit-html.js';
import { toLine } from '../data/bytes.js';
import { objectOf, show } from '../data/reply.js';

/** @param {any} reply */
export const properties = (reply) => html`
  <dl class="properties">
    ${Object.entries(objectOf(reply)).map(([name, value]) => html`<dt>${name}</dt><dd class="mono">${typeof value === 'string' ? toLine(value) : show(value)}</dd>`)}
  </dl>`;
