/** The roles, lag and problems of all regions. */

import { html, nothing } from '../vendor/lit-html.js';
import { command } from '../data/api.js';
import { count, duration, size } from '../data/format.js';
import { Asked } from '../parts/asked.js';
import { empty } from '../parts/states.js';
import { Table } from '../parts/table.js';

/**
 * @typedef {{address: string, shard: string, slots: number, lagMs: number?, links: number, behindBytes: number,
 *   logBytes: number, logSeconds: number, error: string?,
 *   progress: {streaming: number, copying: number, stopped: Record<string, unknown>}}} Master
 * @typedef {{address: string, shard: string, slots: number, receiving: number, copying: number, lagMs: number?,
 *   metadataBytes: number, conflicts: number, error: string?}} ActiveMaster
 * @typedef {{region: {name: string, phase: string, members: {name: string, standing: string}[]}?,
 *   masters: ActiveMaster[]}} ActiveStatus
 * @typedef {{region: {name: string, peerName: string, role: string, term: number}?, masters: Master[],
 *   active?: ActiveStatus}} Status
 */

/**
 * @template Row
 * @typedef {import('../parts/table.js').Column<Row>} Column
 */

const REFRESH_MS = 1000;

/** @type {Column<{shard: string, address: string}>[]} */
const COLUMNS = [
  { title: 'Shard', cell: ({ shard }) => shard, by: ({ shard }) => shard, wide: true },
  { title: 'Master', cell: ({ address }) => html`<span class="mono">${address}</span>`, spare: true },
];

/** @type {Column<{lagMs: number?}>} */
const LAG = { title: 'Lag', cell: ({ lagMs }) => (lagMs === null ? 'unknown' : duration(lagMs)), by: ({ lagMs }) => lagMs ?? Number.MAX_VALUE, number: true };

/** One region's state. */
class Side {
  #follower = new Table('Shards of the follower', /** @type {Column<Master>[]} */ ([
    ...COLUMNS,
    { title: 'Slots following', cell: ({ progress, slots }) => `${count(progress.streaming)} of ${count(slots)}`, number: true },
    { title: 'Slots to copy', cell: ({ progress }) => count(progress.copying), number: true, spare: true },
    LAG,
  ]));
  #primary = new Table('Shards of the primary', /** @type {Column<Master>[]} */ ([
    ...COLUMNS,
    { title: 'Links', cell: ({ links }) => count(links), number: true },
    { title: 'Region log', cell: ({ logBytes, logSeconds }) => `${size(logBytes)}, ${duration(logSeconds * 1000)}`, number: true, spare: true },
    { title: 'Unsent', cell: ({ links, behindBytes }) => (links ? size(behindBytes) : 'unknown'), by: ({ behindBytes }) => behindBytes, number: true },
  ]));
  #active = new Table('Shards of an active region', /** @type {Column<ActiveMaster>[]} */ ([
    ...COLUMNS,
    { title: 'Slots receiving', cell: ({ receiving, slots }) => `${count(receiving)} of ${count(slots)}`, number: true },
    { title: 'Slots to copy', cell: ({ copying }) => count(copying), number: true, spare: true },
    LAG,
    { title: 'Metadata', cell: ({ metadataBytes }) => size(metadataBytes), by: ({ metadataBytes }) => metadataBytes, number: true },
    { title: 'Conflicts', cell: ({ conflicts }) => count(conflicts), by: ({ conflicts }) => conflicts, number: true },
  ]));

  /** @param {string[]} options */
  constructor(...options) {
    /** @type {Asked<Status>} */
    this.status = new Asked('the region', async () => JSON.parse(await command(['SLOTWARD', 'REGIONS', ...options])));
  }

  async reload() {
    if (!this.status.busy) await this.status.again();
  }

  /** The region's name, if there are others. */
  get name() {
    return (this.status.value?.region ?? this.status.value?.active?.region)?.name;
  }

  /** The names of the others. */
  get peers() {
    const { region, active } = this.status.value ?? {};
    const members = active?.region?.members.filter(({ name, standing }) => standing === 'live' && name !== this.name);
    return region ? [region.peerName] : (members ?? []).map(({ name }) => name);
  }

  render() {
    const active = this.status.value?.active;
    if (active?.region) {
      const { name, phase } = active.region;
      this.#active.label = `Shards of ${name}`;
      return this.status.render(() => html`
        <p><span class="tag">${phase}</span></p>
        ${active.masters.map(({ shard, error }) => (error ? html`<p class="note">${shard}: ${error}</p>` : nothing))}
        <section class="card">${this.#active.render(active.masters)}</section>`);
    }
    return this.status.render(({ region, masters }) => (region ? html`
      <p><span class="tag">${region.role}</span> <span class="muted">term ${region.term}</span></p>
      ${masters.map(({ shard, progress, error }) => html`
        ${Object.keys(progress.stopped).map((why) => html`<p class="note">${shard}: slots have stopped: ${why}</p>`)}
        ${error ? html`<p class="note">${shard}: ${error}</p>` : nothing}`)}
      <section class="card">${(['follower', 'claiming'].includes(region.role) ? this.#follower : this.#primary).render(masters)}</section>`
      : empty('No second region', html`<code>slotward cluster follow</code> makes another cluster follow this one.`)));
  }
}

export class Regions {
  #local = new Side();
  #peer = new Side('PEER');
  /** @type {Map<string, Side>} */
  #activePeers = new Map();
  #timer = 0;

  #reload = async () => {
    await this.#local.reload();
    await Promise.all(this.#local.peers.map((name) => this.#side(name).reload()));
  };

  /** @param {string} name */
  #side(name) {
    if (this.#local.peers.length === 1) return this.#peer;
    const side = this.#activePeers.get(name) ?? new Side('PEER', name);
    this.#activePeers.set(name, side);
    return side;
  }

  open() {
    this.close();
    this.#timer = setInterval(this.#reload, REFRESH_MS);
    void this.#reload();
  }

  close() {
    clearInterval(this.#timer);
  }

  render() {
    const { name, peers } = this.#local;
    if (name === undefined) return this.#local.render();
    return html`<h2>${name} (this region)</h2>${this.#local.render()}
      ${peers.map((peer) => html`<h2>${peer}</h2>${this.#side(peer).render()}`)}`;
  }
}
