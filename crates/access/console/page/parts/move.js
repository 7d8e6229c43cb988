/** Topology changes: fetches the plan, asks for confirmation, then applies it. */

import { html, nothing } from '../vendor/lit-html.js';
import { post } from '../data/api.js';
import { askNow } from '../data/cluster.js';
import { allowChanges, readOnlyNote } from './change.js';
import { ask } from './dialog.js';
import { complain, tell } from './notice.js';

/**
 * Returns whether the change was started.
 *
 * @param {Record<string, unknown>} body  The request body for `api/move`.
 * @param {{title: string, action: string, danger?: boolean, done: string}} texts
 */
export async function move(body, { title, action, danger, done }) {
  try {
    const plan = await post('move', body);
    const agreed = await ask({
      title,
      action,
      danger,
      body: () => html`
        <p>${plan.what}</p>
        ${plan.steps?.length ? html`<ul class="steps">${plan.steps.map((/** @type {string} */ step) => html`<li>${step}</li>`)}</ul>` : nothing}
        ${readOnlyNote()}`,
    });
    if (!agreed) return false;
    await allowChanges();
    await post('move', { ...body, confirm: true });
    tell(done);
    await askNow();
    return true;
  } catch (error) {
    complain(error);
    return false;
  }
}
