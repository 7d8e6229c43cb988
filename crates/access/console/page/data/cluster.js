/** Current cluster state and recent node metrics, fetched here and shared by all views. */

import { refresh } from '../parts/refresh.js';
import { events, get, messageOf } from './api.js';

/** @typedef {import('./types.js').Cluster} Cluster */
/** @typedef {import('./types.js').Sample} Sample */

const SAMPLES_MAX = 600;
const HIDDEN_MS = 30_000;

export const state = {
  /** @type {Cluster?} */
  cluster: null,
  /** @type {string?} */
  problem: null,
  /** @type {Sample[]} */
  samples: [],
  /** @type {string?} */
  liveProblem: null,
};

/** @type {AbortController?} */
let running = null;

export function start() {
  if (running) return;
  running = new AbortController();
  void ask(running.signal);
  void listen(running.signal);
}

export function stop() {
  running?.abort();
  running = null;
  state.samples = [];
}

/** @param {AbortSignal} signal @param {number} ms */
const pause = (signal, ms) => new Promise((resolve) => {
  const timer = setTimeout(resolve, ms);
  signal.addEventListener('abort', () => { clearTimeout(timer); resolve(null); }, { once: true });
});

const byName = new Intl.Collator('en', { numeric: true }).compare;
const NUMBERED = /^shard-\d+$/;

/**
 * Sorts shards by name, if they have names, so that position and colour stay stable when slots move.
 *
 * @param {import('./types.js').Shard[]} shards
 */
const inOrder = (shards) => (shards.every(({ id }) => NUMBERED.test(id)) ? shards.toSorted((left, right) => byName(left.id, right.id)) : shards);

/** Fetches the cluster state immediately, for example after a change. */
export async function askNow() {
  try {
    const cluster = /** @type {Cluster} */ (await get('cluster'));
    state.cluster = { ...cluster, shards: inOrder(cluster.shards) };
    state.problem = null;
  } catch (error) {
    state.problem = messageOf(error);
  }
  refresh();
}

/** @param {AbortSignal} signal */
async function ask(signal) {
  while (!signal.aborted) {
    if (!document.hidden || !state.cluster) await askNow();
    await pause(signal, 2000);
  }
}

/**
 * Browsers allow six connections per server across all tabs, so a hidden tab must release its connection.
 *
 * @param {AbortSignal} signal  Aborts immediately.
 */
function whileSeen(signal) {
  const stop = new AbortController();
  let timer = 0;
  const look = () => {
    clearTimeout(timer);
    if (document.hidden) timer = window.setTimeout(() => stop.abort(), HIDDEN_MS);
  };
  look();
  document.addEventListener('visibilitychange', look, { signal: stop.signal });
  return AbortSignal.any([signal, stop.signal]);
}

/** @param {AbortSignal} signal */
async function listen(signal) {
  while (!signal.aborted) {
    if (document.hidden) {
      await pause(signal, 500);
      continue;
    }
    try {
      for await (const sample of events('live', { signal: whileSeen(signal) })) {
        state.samples.push(sample);
        if (state.samples.length > SAMPLES_MAX) state.samples.splice(0, state.samples.length - SAMPLES_MAX);
        state.liveProblem = null;
        refresh();
      }
    } catch (error) {
      state.liveProblem = messageOf(error);
    }
    await pause(signal, 2000);
  }
}

/** @param {string?} [id] */
export const nodeOf = (id) => state.cluster?.nodes.find((node) => node.id === id);

/**
 * Returns a node's display name: its address, or a prefix of its ID.
 *
 * @param {string?} [id]
 */
export const nodeName = (id) => nodeOf(id)?.address ?? (id ? id.slice(0, 8) : '–');

/** @param {string?} [id] */
export function shardIndex(id) {
  return state.cluster ? state.cluster.shards.findIndex((shard) => shard.id === id) : -1;
}

/**
 * Returns a display name such as "Shard 2", from the shard's name or else its index.
 *
 * @param {string?} [id]
 */
export function shardName(id) {
  const at = shardIndex(id);
  if (state.cluster?.mode === 'single') return 'The server';
  if (state.cluster?.mode !== 'cluster') return 'The group';
  if (id && NUMBERED.test(id)) return `Shard ${id.slice(6)}`;
  return at < 0 ? `Shard ${id}` : `Shard ${at + 1}`;
}
