/** A time series as a chart and a table, with a choice of range and aggregation. */

import { html, nothing } from '../vendor/lit-html.js';
import { command } from '../data/api.js';
import { scoreText } from '../data/edits.js';
import { duration, plural } from '../data/format.js';
import { objectOf } from '../data/reply.js';
import { Asked } from '../parts/asked.js';
import { dropdown } from '../parts/choice.js';
import { colourOf } from '../parts/colours.js';
import '../parts/plot.js';
import { properties } from '../parts/properties.js';
import { Table } from '../parts/table.js';
import { typed } from '../parts/typed.js';

const POINTS_MAX = 5000;
/** Automatic buckets yield at most this many points. */
const BUCKETS_MAX = 1000;
const [MINUTE, HOUR, DAY] = [60_000, 3_600_000, 86_400_000];
const BUCKETS_MS = [1, 10, 100, 1000, 10_000, MINUTE, 5 * MINUTE, 15 * MINUTE, HOUR, 6 * HOUR, DAY, 7 * DAY];
const RANGES = [['', 'All'], ...[15 * MINUTE, HOUR, DAY, 7 * DAY, 30 * DAY].map((ms) => [String(ms), `Newest ${duration(ms)}`]), ['custom', 'Custom']];
const AGGREGATIONS = [['', 'Automatic'], ['none'], ['avg'], ['min'], ['max'], ['sum'], ['count'], ['first'], ['last'], ['range'], ['twa'], ['std.p']];
const LINES = [{ label: 'value', colour: colourOf(0) }];

const compact = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 5 });
/** @param {number} value */
const axisLabel = (value) => (value && Math.abs(Math.log10(Math.abs(value)) - 5) > 9 ? value.toExponential(1) : compact.format(value));
/** @param {any} reply */
const numberOf = (reply) => Number(scoreText(reply));

export class SeriesView {
  /** @type {Table<any[]>} */
  #table = new Table('Samples', [
    { title: 'Time', cell: ([at]) => new Date(numberOf(at)).toLocaleString('sv').replace('Invalid Date', '–'), by: ([at]) => numberOf(at) },
    { title: 'Timestamp', cell: ([at]) => scoreText(at), spare: true },
    { title: 'Value', cell: ([, value]) => scoreText(value), by: ([, value]) => numberOf(value), number: true, wide: true },
  ]);
  #result = new Asked('samples', () => this.#load());

  /** @param {import('../data/types.js').Bytes} key @param {any} info  The reply to TS.INFO. @param {Record<string, string>} options */
  constructor(key, info, options = { range: '', from: '', to: '', aggregation: '', bucket: '' }) {
    this.key = key;
    this.info = objectOf(info);
    this.options = options;
    void this.#result.again();
  }

  /** The selected range. Timestamps can exceed the exact range of numbers. */
  #bounds() {
    const { range, from, to } = this.options;
    let [first, last] = [this.info.firstTimestamp, this.info.lastTimestamp].map((at) => BigInt(scoreText(at)));
    const [start, end] = range === 'custom' ? [from, to].map((text) => (Date.parse(text) ? BigInt(Math.max(0, Date.parse(text))) : null)) : [range ? last - BigInt(range) : null, null];
    if (start !== null && start > first) first = start;
    if (end !== null && end < last) last = end;
    return [first, last];
  }

  async #load() {
    const [first, last] = this.#bounds();
    const needed = Math.ceil(Number(last - first) / BUCKETS_MAX);
    const bucket = Number(this.options.bucket) || (BUCKETS_MS.find((ms) => ms >= needed) ?? needed);
    let aggregation = this.options.aggregation || 'none';
    /** @returns {Promise<any[][]>} */
    const read = () => command(['TS.RANGE', this.key, String(first), String(last), 'COUNT', String(POINTS_MAX + 1),
      ...(aggregation === 'none' ? [] : ['AGGREGATION', aggregation, String(bucket)])]);
    let samples = await read();
    if (!this.options.aggregation && (samples.length > POINTS_MAX || this.options.bucket)) {
      aggregation = 'avg';
      samples = await read();
    }
    const rows = samples.slice(0, POINTS_MAX);
    return {
      rows: rows.toReversed(),
      data: [rows.map(([at]) => numberOf(at) / 1000), rows.map(([, value]) => (Number.isFinite(numberOf(value)) ? numberOf(value) : null))],
      caption: aggregation === 'none' ? plural(rows.length, 'sample') : `${aggregation} in ${plural(rows.length, 'bucket')} of ${duration(bucket)}`,
      isTruncated: samples.length > rows.length,
    };
  }

  render() {
    const { options } = this;
    const set = (/** @type {string} */ name) => (/** @type {string} */ value) => {
      options[name] = value;
      void this.#result.again();
    };
    return html`
      <details class="groups"><summary>Properties</summary>${properties(this.info)}</details>
      <div class="bar-of-tools">
        ${dropdown('Range', RANGES, options.range, set('range'))}
        ${options.range === 'custom' ? [['from', 'From'], ['to', 'To']].map(([name, label]) => html`
          <label class="inline"><span>${label}</span><input type="datetime-local" step="1" .value=${options[name]} @change=${typed(set(name))}></label>`) : nothing}
        ${dropdown('Aggregation', AGGREGATIONS, options.aggregation, set('aggregation'))}
        ${dropdown('Bucket', [['', 'Automatic'], ...BUCKETS_MS.map((ms) => [String(ms), duration(ms)])], options.bucket, set('bucket'))}
      </div>
      ${this.#result.render(({ rows, data, caption, isTruncated }) => html`
        <figure class="series card">
          <figcaption>${caption}${isTruncated ? html` <span class="warn">Only the start of the range is shown. Choose larger buckets.</span>` : nothing}</figcaption>
          <line-plot aria-hidden="true" .fromZero=${false} .unit=${axisLabel} .lines=${LINES} .data=${data}></line-plot>
        </figure>
        ${this.#table.render(rows)}`)}`;
  }
}
