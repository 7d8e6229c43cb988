/** Slot moves in progress. */

import { html, nothing } from '../vendor/lit-html.js';
import { shardName } from '../data/cluster.js';
import { since } from '../data/format.js';
import { progress } from '../parts/states.js';

/** @param {import('../data/types.js').Move['slots']} slots */
const slotsOf = (slots) => (Array.isArray(slots) ? slots.map(([first, last]) => (first === last ? first : `${first}-${last}`)).join(', ') : String(slots));

/** @param {import('../data/types.js').Move[]} moves */
export const moves = (moves) => (moves.length ? html`
  <section class="card moves">
    <h2>Slot moves</h2>
    ${moves.map((move) => html`
      <div class="move">
        <p><strong>${shardName(move.from)} → ${shardName(move.to)}</strong>
          <span class="one-line muted">slots ${slotsOf(move.slots)}</span>
          <span class="muted">${move.state}${move.startedMs ? html`, started${since(move.startedMs)}` : nothing}</span></p>
        ${move.keysTotal ? progress('Keys', move.keysDone ?? 0, move.keysTotal) : nothing}
      </div>`)}
  </section>` : nothing);
