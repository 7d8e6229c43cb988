/** Cluster history: failovers step by step with downtime and data loss, and other events on one line each. */

import { html, nothing } from '../vendor/lit-html.js';
import { change } from '../data/address.js';
import { get } from '../data/api.js';
import { nodeName, shardIndex, shardName, state } from '../data/cluster.js';
import { clock, clockMs, day, duration, size } from '../data/format.js';
import { stories } from '../data/stories.js';
import { colourOf } from '../parts/colours.js';
import { refresh } from '../parts/refresh.js';
import { empty, loading, problem, swatch } from '../parts/states.js';

/** @typedef {import('../data/stories.js').Story} Story */
/** @typedef {import('../data/types.js').HistoryEvent} HistoryEvent */

const EVERY_MS = 3000;

/** @type {Record<string, string>} */
const STEPS = {
  silent: 'Unreachable', down: 'Marked down', revoked: 'Lease revoked', requested: 'Requested', promoted: 'Promoted',
  serving: 'Serving', 'first-write': 'First write', lost: 'Loss reported', confirmed: 'Master confirmed', heard: 'Reachable again',
};

export class Timeline {
  /** @type {HistoryEvent[]?} */
  #events = null;
  /** @type {unknown} */
  #problem = null;
  #timer = 0;
  #failoversOnly = false;

  /** @param {URLSearchParams} params */
  open(params) {
    this.#failoversOnly = params.get('only') === 'failovers';
    if (!this.#timer) void this.#ask();
  }

  close() {
    clearTimeout(this.#timer);
    this.#timer = -1;
  }

  #ask = async () => {
    try {
      this.#events = (await get('history')).events;
      this.#problem = null;
    } catch (error) {
      this.#problem = error;
    }
    refresh();
    if (this.#timer !== -1) this.#timer = window.setTimeout(this.#ask, EVERY_MS);
  };

  render() {
    if (this.#problem) return problem(this.#problem);
    if (!this.#events) return loading('the history');
    const shardOf = (/** @type {string} */ node) => state.cluster?.nodes.find((one) => one.address === node || one.id === node)?.shard;
    const all = stories(this.#events, shardOf);
    const shown = this.#failoversOnly ? all.filter((one) => one.is === 'failover') : all;
    /** @type {Map<string, typeof shown>} */
    const days = Map.groupBy(shown, (one) => day(one.fromMs));
    return html`
      <div class="bar-of-tools">
        <div class="choice" role="group" aria-label="Event filter">
          <button aria-pressed=${!this.#failoversOnly} @click=${() => change({ only: null })}>All events</button>
          <button aria-pressed=${this.#failoversOnly} @click=${() => change({ only: 'failovers' })}>Failovers</button>
        </div>
      </div>
      ${all.some((one) => one.is === 'failover') ? nothing : takeovers()}
      ${shown.length || state.cluster?.shards.some((shard) => shard.takeovers?.length) ? nothing : empty(this.#failoversOnly ? 'No failovers yet' : 'No events yet',
        state.cluster?.mode === 'single' ? 'A single server has no failovers. In a group or cluster, this view shows the events that the sentinels record.' : 'Each failover appears here with its new master, write downtime and lost writes. Slot moves and membership changes are also listed.')}
      ${[...days].map(([name, of]) => html`
        <section class="day">
          <h2>${name}</h2>
          <ol class="events">${of.slice(0, 500).map((one) => (one.is === 'failover' ? failover(one) : single(one.event)))}</ol>
        </section>`)}`;
  }
}

/** History events identify nodes by address or by ID. @param {string?} [node] */
const called = (node) => (node?.includes(':') ? node : nodeName(node));

/** @param {Story} story */
function failover(story) {
  const { events, fromMs } = story;
  return html`
    <li class="failover card">
      <header>
        <time datetime=${new Date(fromMs).toISOString()}>${clock(fromMs)}</time>
        <h3>${titleOf(story.shard, story.master, story.before)}</h3>
      </header>
      <dl class="cost">
        <div><dt>${story.planned ? 'Handover time' : 'Write downtime'}</dt><dd>${story.stoodMs === null ? 'not known yet' : duration(story.stoodMs)}</dd></div>
        <div><dt>Lost</dt><dd class=${story.lostBytes ? 'bad' : ''}>${lossOf(story)}</dd></div>
      </dl>
      <ol class="steps-of">
        ${events.map((event) => html`
          <li data-kind=${event.kind}><small>+${duration(event.atMs - fromMs)}</small><strong>${STEPS[event.kind] ?? event.kind}</strong><span>${event.text}</span></li>`)}
      </ol>
    </li>`;
}

/** Fallback if the history has no failovers: each shard's recent master changes, without timestamps. */
function takeovers() {
  const known = (state.cluster?.shards ?? []).flatMap((shard) => (shard.takeovers ?? []).map((takeover) => ({ shard, takeover })));
  if (!known.length) return nothing;
  return html`
    <section class="day">
      <h2>Recent master changes</h2>
      <ol class="events">${known.toReversed().map(({ shard, takeover }) => html`
        <li class="failover card">
          <header><h3>${titleOf(shard.id, takeover.to, takeover.from)}</h3></header>
          <dl class="cost"><div><dt>Lost</dt><dd class=${takeover.lost_bytes ? 'bad' : ''}>${lossOf({ lostBytes: takeover.lost_bytes ?? null, exact: takeover.exact !== false, planned: false })}</dd></div></dl>
        </li>`)}</ol>
    </section>`;
}

/** @param {string?} shard @param {string?} master @param {string?} [before] */
const titleOf = (shard, master, before) => html`
  ${shard && state.cluster?.mode === 'cluster' ? html`${swatch(colourOf(shardIndex(shard)))} ${shardName(shard)}: ` : nothing}
  <span class="mono">${called(master)}</span> took over${before ? html` from <span class="mono">${called(before)}</span>` : nothing}`;

/** @param {{lostBytes: number?, exact: boolean, planned: boolean}} story */
function lossOf({ lostBytes, exact, planned }) {
  if (lostBytes === null) return planned ? 'nothing' : 'unknown until the old master rejoins';
  const said = lostBytes ? `${size(lostBytes)} of writes` : 'nothing';
  // The old master may have accepted writes that it never reported.
  return exact || planned ? said : `${said} (unconfirmed)`;
}

/** @param {HistoryEvent} event */
const single = (event) => html`
  <li class="single" title=${clockMs(event.atMs)}>
    <time datetime=${new Date(event.atMs).toISOString()}>${clock(event.atMs)}</time>
    <span>${event.text}</span>${event.by ? html`<small class="muted">by ${event.by}</small>` : nothing}
  </li>`;
