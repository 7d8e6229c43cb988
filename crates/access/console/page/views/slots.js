/** Ownership, size and load of the 16384 slots, and the form for slot moves. */

import { html, nothing } from '../vendor/lit-html.js';
import { change, link } from '../data/address.js';
import { get } from '../data/api.js';
import { shardIndex, shardName, state } from '../data/cluster.js';
import { count, plural, short, size, slotCount, slotRanges } from '../data/format.js';
import { colourNow, colourOf } from '../parts/colours.js';
import { move } from '../parts/move.js';
import { refresh } from '../parts/refresh.js';
import '../parts/slot-map.js';
import { bar, empty, missing, problem, swatch } from '../parts/states.js';
import { typed } from '../parts/typed.js';
import { moves } from './moves.js';

/** @type {Record<string, {title: string, show: (value: number) => string}>} */
const WAYS = {
  shard: { title: 'Shards', show: count },
  keys: { title: 'Keys', show: (value) => plural(value, 'key') },
  memory: { title: 'Memory', show: size },
  load: { title: 'Load', show: (value) => `${short(value)} µs of CPU time` },
};

export class Slots {
  #by = 'shard';
  /** @type {{by: string, slots: number[], shards: string[]}?} */
  #known = null;
  /** @type {any[]} */
  #missing = [];
  /** @type {string[]} */
  #colours = [];
  /** @type {unknown} */
  #problem = null;
  #slot = 0;
  /** @type {[number, number] | null} */
  #chosen = null;
  #typed = '';
  #to = '';
  #version = '';

  /** @param {URLSearchParams} params */
  open(params) {
    const by = params.get('by') ?? 'shard';
    this.#by = by in WAYS ? by : 'shard';
    void this.#ask();
  }

  async #ask() {
    const by = this.#by;
    try {
      const { slots, shards, missing: silent = [] } = await get('slots', { by });
      if (by !== this.#by) return;
      this.#known = { by, slots, shards };
      this.#missing = silent;
      this.#colours = by === 'shard' ? slots.map((/** @type {number} */ at) => (at < 0 ? 'transparent' : colourOf(shardIndex(shards[at])))) : heat(slots);
      this.#problem = null;
    } catch (error) {
      this.#problem = error;
    }
    refresh();
  }

  render() {
    const { cluster } = state;
    if (!cluster) return nothing;
    if (cluster.mode !== 'cluster') {
      return empty('Cluster mode is off', 'A group keeps all keys on one master. Only a cluster shards keys by slot.');
    }
    // Reload the map when ownership changes.
    const version = JSON.stringify(cluster.shards.map((shard) => shard.slots));
    if (version !== this.#version) {
      if (this.#version) void this.#ask();
      this.#version = version;
    }
    return html`
      ${this.#problem ? problem(this.#problem, () => this.#ask()) : nothing}
      ${missing(this.#missing)}
      ${moves(cluster.moves)}
      <div class="slots">
        <section class="card map">
          <div class="bar-of-tools">
            <div class="choice" role="group" aria-label="Coloured by">
              ${Object.entries(WAYS).map(([by, { title }]) => html`<button aria-pressed=${by === this.#by} @click=${() => change({ by: by === 'shard' ? null : by })}>${title}</button>`)}
            </div>
          </div>
          <slot-map .colours=${this.#colours} .chosen=${this.#chosen} .onslot=${(/** @type {number} */ slot) => { this.#slot = slot; refresh(); }}
            .onchosen=${(/** @type {[number, number] | null} */ chosen) => { this.#chosen = chosen; this.#typed = chosen ? chosen.join('-') : ''; refresh(); }}></slot-map>
          <p class="muted under-map">${this.#about(cluster)}</p>
          ${['memory', 'load'].includes(this.#by) && this.#known?.by === this.#by && this.#known.slots.every((value) => !value) ? html`
            <p class="note">This metric requires <code>cluster-slot-stats-enabled</code>. <a href=${link('settings', { find: 'slot-stats' })}>Change that setting</a></p>` : nothing}
        </section>
        <section class="card">
          <table>
            <caption class="unseen">Slots per shard</caption>
            <thead><tr><th scope="col">Shard</th><th scope="col" class="number">Slots</th><th scope="col" class="number">Keys</th><th scope="col" class="number">Memory</th></tr></thead>
            <tbody>${cluster.shards.map((shard) => this.#shard(cluster, shard))}</tbody>
          </table>
          ${this.#form(cluster)}
        </section>
      </div>`;
  }

  /** @param {import('../data/types.js').Cluster} cluster */
  #about(cluster) {
    const owner = cluster.shards.find((shard) => shard.slots.some(([first, last]) => first <= this.#slot && this.#slot <= last));
    const value = this.#known?.by === this.#by && this.#by !== 'shard' ? `, ${WAYS[this.#by].show(this.#known.slots[this.#slot])}` : '';
    return `Slot ${this.#slot}: ${owner ? shardName(owner.id) : 'unassigned'}${value}`;
  }

  /** @param {import('../data/types.js').Cluster} cluster @param {import('../data/types.js').Shard} shard */
  #shard(cluster, shard) {
    const master = cluster.nodes.find((node) => node.id === shard.master);
    const owned = slotCount(shard.slots);
    return html`
      <tr title=${slotRanges(shard.slots)}>
        <th scope="row"><span class="shard-line">${swatch(colourOf(shardIndex(shard.id)))}${shardName(shard.id)}</span></th>
        <td class="number"><span class="measure">${bar(owned / 16384, colourOf(shardIndex(shard.id)))}<span>${count(owned)}</span></span></td>
        <td class="number">${short(master?.keys)}</td>
        <td class="number">${size(master?.memory)}</td>
      </tr>`;
  }

  /** @param {import('../data/types.js').Cluster} cluster */
  #form(cluster) {
    const to = this.#to || cluster.shards.at(-1)?.id || '';
    /** @param {SubmitEvent} event */
    const submit = async (event) => {
      event.preventDefault();
      const begun = await move({ slots: this.#typed.replaceAll(/[\s–]+/g, (part) => (part.includes('–') ? '-' : '')), to }, {
        title: `Move slots to ${shardName(to).toLowerCase()}`, action: 'Start move', done: 'Slot move started.',
      });
      if (begun) this.#chosen = null;
      refresh();
    };
    return html`
      <form class="move-form" @submit=${submit}>
        <h2>Move slots</h2>
        <p class="muted">Reads and writes continue during the move. Select slots on the map, or enter ranges.</p>
        <div class="fields">
          <label class="field"><span>Slots</span><input required pattern="[0-9,\\s\\-–]+" placeholder="0-99, 200" autocomplete="off" .value=${this.#typed}
            @input=${typed((value) => { this.#typed = value; })}></label>
          <label class="field"><span>To</span><select @change=${typed((value) => { this.#to = value; })}>
            ${cluster.shards.map((shard) => html`<option value=${shard.id} .selected=${shard.id === to}>${shardName(shard.id)}</option>`)}</select></label>
          <button class="main">Move …</button>
        </div>
        <p><button type="button" @click=${() => move({ rebalance: true }, { title: 'Rebalance slots', action: 'Rebalance', done: 'Slot move started.' })}>Rebalance …</button>
          <span class="muted">gives each shard the same number of slots.</span></p>
      </form>
      <p class="muted small-text">For usage by key prefix, see <a href=${link('memory')}>Memory</a>.</p>`;
  }
}

/**
 * Heat map from the surface colour to the accent colour. The scale is logarithmic because a few slots dominate.
 *
 * @param {number[]} slots
 */
function heat(slots) {
  const high = Math.log1p(Math.max(1, ...slots));
  const accent = colourNow('accent');
  return slots.map((value) => `color-mix(in oklab, ${accent} ${Math.round((value > 0 ? 0.12 + 0.88 * (Math.log1p(value) / high) : 0) * 100)}%, transparent)`);
}
