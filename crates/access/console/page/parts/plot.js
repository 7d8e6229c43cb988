/**
 * `<line-plot>`: a time series chart drawn by uPlot. `lines` holds labels and colours; `data` holds timestamps in
 * seconds and each line's values. All plots share one cursor, whose position is reported to `onpoint`.
 */

import UPlot from '../vendor/uplot.js';
import { colourNow, onThemeChange } from './colours.js';

/** @typedef {{label: string, colour: string}} Line */
/** @typedef {(number | null)[][]} Data */

const HEIGHT = 150;
/** A short series gets markers, because a point without neighbors draws no line. */
const MARKED_POINTS_MAX = 100;

/** Labels ticks with the precision that their distance needs. @param {number[]} times */
function timeLabels(times) {
  const [step, span] = [times[1] - times[0], times[times.length - 1] - times[0]];
  /** @type {Intl.DateTimeFormatOptions} */
  let format = { hour: '2-digit', minute: '2-digit', second: step >= 60 ? undefined : '2-digit', fractionalSecondDigits: step < 1 ? 3 : undefined };
  if (span > 43_200) format = { day: 'numeric', month: 'short', ...(step > 80_000 ? { year: 'numeric' } : format) };
  return times.map((time) => new Date(time * 1000).toLocaleString('en-GB', format));
}

class LinePlot extends HTMLElement {
  /** @type {UPlot?} */
  #plot = null;
  /** @type {Line[]} */
  #lines = [];
  /** @type {Data} */
  #data = [[]];
  /** @type {(() => void)[]} */
  #ends = [];
  /** @type {(value: number) => string} */
  unit = String;
  /** Upper bound of the y-axis. By default it scales to the data. */
  most = Infinity;
  fromZero = true;
  /** Whether to draw separate events instead of a line. */
  scatter = false;
  /** @type {(index: number | null) => void} */
  onpoint = () => {};

  connectedCallback() {
    const observer = new ResizeObserver(() => this.#plot?.setSize({ width: this.clientWidth, height: HEIGHT }));
    observer.observe(this);
    this.#ends = [() => observer.disconnect(), onThemeChange(() => this.#make())];
    this.#make();
  }

  disconnectedCallback() {
    for (const end of this.#ends) end();
    this.#plot?.destroy();
    this.#plot = null;
  }

  /** @param {Line[]} lines */
  set lines(lines) {
    const same = lines.length === this.#lines.length
      && lines.every(({ label, colour }, at) => label === this.#lines[at].label && colour === this.#lines[at].colour);
    if (same) return;
    this.#lines = lines;
    // The data for the new lines is set later.
    this.#data = [[]];
    if (this.isConnected) this.#make();
  }

  /** @param {Data} data */
  set data(data) {
    if (data === this.#data) return;
    this.#data = data;
    if (data.length === this.#lines.length + 1) this.#plot?.setData(/** @type {UPlot.AlignedData} */ (data));
  }

  #make() {
    this.#plot?.destroy();
    const axis = { stroke: colourNow('muted'), grid: { stroke: colourNow('line'), width: 1 }, ticks: { show: false } };
    const font = `11px ${getComputedStyle(this).fontFamily}`;
    const known = this.#data.length === this.#lines.length + 1 ? this.#data : [[], ...this.#lines.map(() => [])];
    this.#plot = new UPlot({
      width: this.clientWidth || 300,
      height: HEIGHT,
      legend: { show: false },
      padding: [8, 6, 0, 0],
      cursor: { sync: { key: 'live' }, drag: { x: false, y: false }, points: { size: 5 } },
      scales: { y: !this.fromZero ? {} : { range: (_plot, _low, high) => [0, Number.isFinite(this.most) ? this.most : (high > 0 ? high * 1.1 : 1)] } },
      axes: [
        { ...axis, font, size: 24, space: 90, values: (_plot, times) => timeLabels(times) },
        { ...axis, font, size: 58, space: 32, values: (_plot, values) => values.map((value) => this.unit(value)) },
      ],
      series: [{}, ...this.#lines.map(({ label, colour }) => ({ label, stroke: colour, width: this.scatter ? 0 : 1.6, points: { show: (/** @type {UPlot} */ plot) => this.scatter || (!this.fromZero && plot.data[0].length <= MARKED_POINTS_MAX), size: 5, fill: colour } }))],
      hooks: { setCursor: [(plot) => this.onpoint(plot.cursor.idx ?? null)] },
    }, /** @type {UPlot.AlignedData} */ (known), this);
  }
}

customElements.define('line-plot', LinePlot);
