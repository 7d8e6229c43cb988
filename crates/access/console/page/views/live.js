/** Live metrics by node or by command, as charts of the last hour and as a table. */

import { html, nothing } from '../vendor/lit-html.js';
import { change } from '../data/address.js';
import { nodeName, state } from '../data/cluster.js';
import { clock, duration, short, size } from '../data/format.js';
import { MetricsHistory, PERIODS } from '../data/metrics-history.js';
import { tabs } from '../parts/choice.js';
import { colourOf } from '../parts/colours.js';
import '../parts/plot.js';
import { refresh } from '../parts/refresh.js';
import { empty, problem, swatch } from '../parts/states.js';

/** @typedef {import('../data/types.js').Sample} Sample */
/** @typedef {{title: string, most?: number, figuresOnly?: boolean, unit: (value: number) => string, of: (sample: Sample, name: string) => number | null}} Measure */

/** Maximum number of lines drawn by default. More are hard to distinguish. */
const LINES_MAX = 8;

/** @param {(load: import('../data/types.js').NodeLoad) => number | null | undefined} value */
const ofNode = (value) => (/** @type {Sample} */ sample, /** @type {string} */ id) => (sample.nodes[id] ? value(sample.nodes[id]) ?? null : null);

/** @type {Measure[]} */
const NODE_MEASURES = [
  { title: 'Ops/s', unit: short, of: ofNode((load) => load.ops) },
  { title: 'p99 latency', unit: duration, of: ofNode((load) => load.p99 && load.p99 / 1000) },
  { title: 'Memory', unit: size, of: ofNode((load) => load.memory) },
  { title: 'Network out/s', unit: size, of: ofNode((load) => load.outBytes) },
  { title: 'Network in/s', unit: size, figuresOnly: true, of: ofNode((load) => load.inBytes) },
  { title: 'CPU (one core is 100 %)', unit: (value) => `${Math.round(value)} %`, of: ofNode((load) => load.cpu) },
  { title: 'Clients', unit: short, of: ofNode((load) => load.clients) },
  { title: 'Hit rate', most: 100, unit: (value) => `${Math.round(value)} %`, of: ofNode((load) => (load.hits + load.misses ? (load.hits * 100) / (load.hits + load.misses) : null)) },
];

/** @param {Sample} sample @param {string} name */
const loadsOf = (sample, name) => Object.values(sample.nodes).map((load) => load.commands?.[name]).filter((load) => load !== undefined);

/**
 * Takes the maximum across nodes, because percentiles cannot be averaged.
 *
 * @param {'p50' | 'p99'} which
 * @returns {Measure['of']}
 */
const worst = (which) => (sample, name) => {
  const known = loadsOf(sample, name).map((load) => load[which]).filter((value) => value != null);
  return known.length ? Math.max(...known) / 1000 : null;
};

/** @type {Measure[]} */
const COMMAND_MEASURES = [
  { title: 'Calls/s', unit: short, of: (sample, name) => loadsOf(sample, name).reduce((sum, load) => sum + load.calls, 0) },
  { title: 'p99 latency', unit: duration, of: worst('p99') },
  { title: 'p50 latency', unit: duration, of: worst('p50') },
  { title: 'Execution time/s', unit: duration, of: (sample, name) => loadsOf(sample, name).reduce((sum, load) => sum + load.usec, 0) / 1000 },
];

export class Live {
  /** @type {Sample[]?} */
  #paused = null;
  /** @type {number | null} */
  #at = null;
  /** Names in order of first appearance, then by load, so that the row order is stable. @type {string[]} */
  #names = [];
  /** The visible lines and their colour indexes. @type {Map<string, number>} */
  #drawn = new Map();
  /** Whether the user selected lines. Otherwise the busiest are drawn. */
  #chosen = false;
  #learnedFromMs = Infinity;
  #by = 'node';
  #history = new MetricsHistory();
  #minutes = 60;

  /** @param {URLSearchParams} params */
  open(params) {
    const by = params.get('by') === 'command' ? 'command' : 'node';
    if (by !== this.#by) {
      this.#names = [];
      this.#drawn = new Map();
      this.#chosen = false;
      this.#learnedFromMs = Infinity;
    }
    this.#by = by;
    this.#minutes = Number(params.get('minutes')) || 60;
  }

  #point = (/** @type {number | null} */ index) => {
    if (index === this.#at) return;
    this.#at = index;
    refresh();
  };

  render() {
    const samples = this.#paused ?? this.#history.samples(this.#minutes);
    if (samples.length < 2) {
      return state.liveProblem ? problem(state.liveProblem) : empty('Collecting metrics', 'Charts appear after two samples.');
    }
    const measures = this.#by === 'node' ? NODE_MEASURES : COMMAND_MEASURES;
    this.#learn(samples, measures[0]);
    const names = this.#names;
    const drawn = [...this.#drawn.keys()];
    const lines = drawn.map((name) => ({ label: name, colour: colourOf(this.#drawn.get(name) ?? -1) }));
    const times = samples.map((sample) => sample.atMs / 1000);
    const at = this.#at !== null && this.#at < samples.length ? this.#at : samples.length - 1;
    return html`
      <div class="bar-of-tools">
        <div class="choice" role="group" aria-label="Group by">
          ${['node', 'command'].map((by) => html`
            <button aria-pressed=${by === this.#by} @click=${() => change({ by: by === 'node' ? null : by }, { kept: true })}>By ${by}</button>`)}
        </div>
        ${tabs('Period', PERIODS, String(this.#minutes), (minutes) => change({ minutes }))}
        <button @click=${() => { this.#paused = this.#paused ? null : samples; refresh(); }}>${this.#paused ? 'Resume' : 'Pause'}</button>
        <span class="muted">${names.length > drawn.length ? `${drawn.length} of ${names.length} series shown; select others in the table` : nothing}</span>
      </div>
      <div class="plots">
        ${measures.filter((measure) => !measure.figuresOnly).map((measure) => html`
          <figure class="card">
            <figcaption>${measure.title}</figcaption>
            <line-plot aria-hidden="true" .most=${measure.most ?? Infinity} .unit=${measure.unit} .onpoint=${this.#point} .lines=${lines}
              .data=${[times, ...drawn.map((name) => samples.map((sample) => measure.of(sample, name)))]}></line-plot>
          </figure>`)}
      </div>
      <section class="card">
        <div class="table short" role="region" aria-label="Chart data" tabindex="0">
          <table>
            <caption>At ${clock(samples[at].atMs)}${this.#at === null ? ', now' : ''}</caption>
            <thead><tr><th scope="col">${this.#by === 'node' ? 'Node' : 'Command'}</th>${measures.map(({ title }) => html`<th scope="col" class="number">${title}</th>`)}</tr></thead>
            <tbody>${names.map((name) => html`
              <tr>
                <th scope="row"><label class="line-of"><input type="checkbox" .checked=${this.#drawn.has(name)} @change=${() => this.#toggle(name)}>
                  ${swatch(this.#drawn.has(name) ? colourOf(this.#drawn.get(name) ?? -1) : 'transparent')}<span class="mono">${this.#by === 'node' ? nodeName(name) : name.replace('|', ' ').toUpperCase()}</span></label></th>
                ${measures.map((measure) => {
                  const value = measure.of(samples[at], name);
                  return html`<td class="number">${value === null ? '–' : measure.unit(value)}</td>`;
                })}
              </tr>`)}
            </tbody>
          </table>
        </div>
      </section>`;
  }

  /**
   * Adds newly seen nodes or commands.
   *
   * @param {Sample[]} samples
   * @param {Measure} measure
   */
  #learn(samples, measure) {
    const recent = samples[0].atMs < this.#learnedFromMs ? samples : samples.slice(-10);
    this.#learnedFromMs = samples[0].atMs;
    const there = new Set(recent.flatMap((sample) => (this.#by === 'node' ? Object.keys(sample.nodes)
      : Object.values(sample.nodes).flatMap((load) => Object.keys(load.commands ?? {})))));
    const load = (/** @type {string} */ name) => recent.reduce((all, sample) => all + (measure.of(sample, name) ?? 0), 0);
    const fresh = [...there].filter((name) => !this.#names.includes(name)).map((name) => ({ name, load: load(name) }));
    this.#names = [...this.#names, ...fresh.toSorted((left, right) => right.load - left.load).map(({ name }) => name)];
    if (this.#chosen) return;
    for (const name of this.#names) if (this.#drawn.size < LINES_MAX) this.#draw(name);
  }

  /** @param {string} name */
  #draw(name) {
    if (this.#drawn.has(name)) return;
    const taken = new Set(this.#drawn.values());
    let colour = 0;
    while (taken.has(colour)) colour += 1;
    this.#drawn = new Map([...this.#drawn, [name, colour]]);
  }

  /** @param {string} name */
  #toggle(name) {
    this.#chosen = true;
    if (!this.#drawn.delete(name)) this.#draw(name);
    refresh();
  }
}
