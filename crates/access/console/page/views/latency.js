/** A node's latency: over time, by command, and the spikes of the latency monitor. */

import { html } from '../vendor/lit-html.js';
import { link } from '../data/address.js';
import { command } from '../data/api.js';
import { state } from '../data/cluster.js';
import { count, duration } from '../data/format.js';
import { MetricsHistory } from '../data/metrics-history.js';
import { objectOf } from '../data/reply.js';
import { Asked } from '../parts/asked.js';
import { colourOf } from '../parts/colours.js';
import { chosenNode, nodeChoice } from '../parts/node-choice.js';
import '../parts/plot.js';
import { sign } from '../parts/signs.js';
import { problem } from '../parts/states.js';
import { Table } from '../parts/table.js';

/** @typedef {{name: string, calls: number, buckets: [string, number][]}} Histogram  Buckets hold a bound in microseconds and a cumulative count. */

const LINES = [{ label: 'latency', colour: colourOf(0) }];

/** @param {string} title @param {number} quantile @returns {import('../parts/table.js').Column<Histogram>} */
function percentileColumn(title, quantile) {
  const by = (/** @type {Histogram} */ { calls, buckets }) => Number((buckets.find(([, below]) => below >= calls * quantile) ?? buckets.at(-1))?.[0]) / 1000;
  return { title, by, cell: (row) => `≤ ${duration(by(row))}`, number: true, spare: quantile > 0.99 };
}

/** @param {string} title @param {(number | null)[][]} data @param {boolean} scatter */
const chart = (title, data, scatter) => html`
  <figure class="card"><figcaption>${title}</figcaption>
    <line-plot aria-hidden="true" .scatter=${scatter} .unit=${duration} .lines=${LINES} .data=${data}></line-plot></figure>`;

export class Latency {
  #node = '';
  #history = new MetricsHistory();
  /** @type {Asked<Histogram[]>} */
  #histograms = new Asked('histograms', async () => Object.entries(objectOf(await this.#query('HISTOGRAM')))
    .map(([name, reply]) => ({ name, calls: objectOf(reply).calls, buckets: Object.entries(objectOf(objectOf(reply).histogram_usec)) }))
    .toSorted((left, right) => right.calls - left.calls));
  /** @type {Asked<{event: string, worstMs: number, data: number[][]}[]>} */
  #spikes = new Asked('latency spikes', async () => Promise.all((await this.#query('LATEST')).map(async (/** @type {any[]} */ [event, , , worstMs]) => {
    /** @type {number[][]} */
    const samples = await this.#query('HISTORY', event);
    return { event, worstMs, data: [samples.map(([at]) => at), samples.map(([, ms]) => ms)] };
  })));
  /** @type {Table<Histogram>} */
  #table = new Table('Latency by command', [
    { title: 'Command', cell: ({ name }) => html`<code>${name.replace('|', ' ').toUpperCase()}</code>`, by: ({ name }) => name, wide: true },
    { title: 'Calls', cell: ({ calls }) => count(calls), by: ({ calls }) => calls, number: true },
    percentileColumn('p50', 0.5), percentileColumn('p99', 0.99), percentileColumn('p99.9', 0.999), percentileColumn('Maximum', 1),
  ]);

  /** @param {string[]} words */
  #query = (...words) => command(['LATENCY', ...words], { node: this.#node });

  #reload = () => Promise.all([this.#histograms.again(), this.#spikes.again()]);

  render() {
    const id = chosenNode()?.id ?? '';
    if (id !== this.#node) {
      this.#node = id;
      void this.#reload();
    }
    const samples = this.#history.samples(60);
    const over = (/** @type {'p50' | 'p99'} */ name) => [samples.map(({ atMs }) => atMs / 1000), samples.map(({ nodes }) => (nodes[id]?.[name] ?? 0) / 1000 || null)];
    return html`
      <div class="bar-of-tools">${nodeChoice()}<button @click=${this.#reload}>${sign('again')}Refresh</button>
        <span class="muted">Execution time on the node, without the network</span></div>
      ${state.liveProblem ? problem(state.liveProblem) : html`<div class="plots">${chart('p50 latency', over('p50'), false)}${chart('p99 latency', over('p99'), false)}</div>`}
      <h2>Spikes</h2>
      ${this.#spikes.render((spikes) => (spikes.length
        ? html`<div class="plots">${spikes.map(({ event, worstMs, data }) => chart(`${event}, up to ${duration(worstMs)}`, data, true))}</div>`
        : html`<p class="muted">None recorded. Spikes are events above <a href=${link('settings', { find: 'latency-monitor', id })}>latency-monitor-threshold</a>, if it is set.</p>`))}
      <h2>By command, since the statistics were reset</h2>
      ${this.#histograms.render((rows) => html`<section class="card fill">${this.#table.render(rows)}</section>`)}`;
  }
}
