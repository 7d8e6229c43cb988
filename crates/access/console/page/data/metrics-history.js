/** The last hour of metrics: the nodes' own samples, followed by those of the live stream. */

import { refresh } from '../parts/refresh.js';
import { get } from './api.js';
import { state } from './cluster.js';

/** @typedef {import('./types.js').Sample} Sample */

/** Shorter than the time that the live samples cover. */
const RELOAD_MS = 120_000;
/** The interval of the nodes' samples. */
const INTERVAL_MS = 10_000;

export const PERIODS = [['60', '1 h'], ['15', '15 min'], ['2', '2 min']];

export class MetricsHistory {
  /** @type {Sample[]} */
  #stored = [];
  #loadedMs = 0;

  async #load() {
    this.#loadedMs = Date.now();
    /** @type {Map<number, Sample>} */
    const byTime = new Map();
    await Promise.allSettled((state.cluster?.nodes ?? []).filter((node) => node.reachable).map(async ({ id }) => {
      for (const [atMs, load] of (await get('metrics-history', { node: id })).samples) {
        byTime.set(atMs, { atMs, nodes: { ...byTime.get(atMs)?.nodes, [id]: load } });
      }
    }));
    this.#stored = [...byTime.values()];
    refresh();
  }

  /** @param {number} minutes */
  samples(minutes) {
    if (state.cluster && Date.now() - this.#loadedMs > RELOAD_MS) void this.#load();
    // The live stream pauses in a hidden tab, so stored samples fill every gap.
    const covered = new Set(state.samples.map(({ atMs }) => Math.ceil(atMs / INTERVAL_MS)));
    const all = [...this.#stored.filter(({ atMs }) => !covered.has(atMs / INTERVAL_MS)), ...state.samples].toSorted((left, right) => left.atMs - right.atMs);
    return all.filter(({ atMs }) => atMs >= all[all.length - 1].atMs - minutes * 60_000);
  }
}
