/** Node selector. The selection is stored in the URL. */

import { html } from '../vendor/lit-html.js';
import { change, read } from '../data/address.js';
import { state } from '../data/cluster.js';
import { typed } from './typed.js';

/** Returns the node named in the URL, or the first reachable node. */
export function chosenNode() {
  const nodes = state.cluster?.nodes ?? [];
  const asked = read().params.get('id');
  return nodes.find((node) => node.id === asked) ?? nodes.find((node) => node.reachable) ?? null;
}

export const nodeChoice = () => html`
  <label class="inline"><span>Node</span>
    <select @change=${typed((value) => change({ id: value }, { kept: true }))}>
      ${(state.cluster?.nodes ?? []).map((node) => html`
        <option value=${node.id} .selected=${node.id === chosenNode()?.id}>${node.address} (${node.role})</option>`)}
    </select></label>`;
