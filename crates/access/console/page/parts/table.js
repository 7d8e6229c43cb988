/** A sortable table that renders only the visible rows. */

import { html, nothing } from '../vendor/lit-html.js';
import { refresh } from './refresh.js';

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => unknown} cell
 * @property {(row: Row) => string | number | null | undefined} [by]  The sort key. If absent, the column is not sortable.
 * @property {boolean} [number]  Right-aligned, and sorted in descending order first.
 * @property {boolean} [wide]  Takes the remaining width.
 * @property {boolean} [spare]  Hidden on narrow screens.
 */

/** Rows have a fixed height, so the visible range follows from the scroll position. */
const rowHeight = () => (matchMedia('(max-width: 760px)').matches ? 36 : 30);
const BEYOND = 12;

/** @template Row */
export class Table {
  #top = 0;
  #height = 900;
  /** @type {{column: number, down: boolean}?} */
  #sort = null;
  /** @type {{rows: Row[], key: string, sorted: Row[]}} */
  #sorted = { rows: [], key: '', sorted: [] };

  /**
   * @param {string} label
   * @param {Column<Row>[]} columns
   * @param {{onRow?: (row: Row) => void}} [options]
   */
  constructor(label, columns, options = {}) {
    this.label = label;
    this.columns = columns;
    this.options = options;
  }

  /** @param {Row[]} rows */
  #inOrder(rows) {
    if (!this.#sort) return rows;
    const { column, down } = this.#sort;
    const key = `${column}${down}`;
    if (this.#sorted.rows === rows && this.#sorted.key === key) return this.#sorted.sorted;
    const by = /** @type {NonNullable<Column<Row>['by']>} */ (this.columns[column].by);
    const sorted = rows.toSorted((left, right) => compare(by(left), by(right)) * (down ? -1 : 1));
    this.#sorted = { rows, key, sorted };
    return sorted;
  }

  /** @param {number} column */
  #sortBy(column) {
    const first = Boolean(this.columns[column].number);
    if (this.#sort?.column !== column) this.#sort = { column, down: first };
    else this.#sort = this.#sort.down === first ? { column, down: !first } : null;
    refresh();
  }

  /** @param {Event} event */
  #scrolled = (event) => {
    const box = /** @type {HTMLElement} */ (event.currentTarget);
    this.#top = box.scrollTop;
    this.#height = box.clientHeight;
    refresh();
  };

  /** @param {Row[]} rows */
  render(rows) {
    const sorted = this.#inOrder(rows);
    const height = rowHeight();
    const first = Math.max(0, Math.min(Math.floor(this.#top / height) - BEYOND, sorted.length - 1));
    const last = Math.min(sorted.length, Math.ceil((this.#top + this.#height) / height) + BEYOND);
    return html`
      <div class="table" role="region" aria-label=${this.label} tabindex="0" @scroll=${this.#scrolled}>
        <table aria-rowcount=${sorted.length + 1}>
          <thead><tr>${this.columns.map((column, index) => this.#heading(column, index))}</tr></thead>
          <tbody>
            ${first > 0 ? html`<tr class="space" aria-hidden="true" .style=${`height: ${first * height}px`}></tr>` : nothing}
            ${sorted.slice(first, last).map((row, at) => this.#row(row, first + at))}
            ${last < sorted.length ? html`<tr class="space" aria-hidden="true" .style=${`height: ${(sorted.length - last) * height}px`}></tr>` : nothing}
          </tbody>
        </table>
      </div>`;
  }

  /** @param {Column<Row>} column @param {number} index */
  #heading(column, index) {
    const sort = this.#sort?.column === index ? this.#sort : null;
    let order = 'none';
    if (sort) order = sort.down ? 'descending' : 'ascending';
    return html`
      <th scope="col" class=${classOf(column)} aria-sort=${column.by ? order : nothing}>
        ${column.by ? html`<button type="button" class="heading" @click=${() => this.#sortBy(index)}>${column.title}</button>` : column.title}
      </th>`;
  }

  /** @param {Row} row @param {number} index */
  #row(row, index) {
    const { onRow } = this.options;
    return html`
      <tr aria-rowindex=${index + 2} class=${onRow ? 'opens' : nothing} tabindex=${onRow ? 0 : nothing}
        @click=${onRow ? () => onRow(row) : null} @keydown=${onRow ? pressed : null}>
        ${this.columns.map((column) => html`<td class=${classOf(column)}>${column.cell(row)}</td>`)}
      </tr>`;
  }
}

/** Treats Enter on a row as a click. */
const pressed = (/** @type {KeyboardEvent} */ event) => {
  if (event.key !== 'Enter' || event.target !== event.currentTarget) return;
  event.preventDefault();
  /** @type {HTMLElement} */ (event.currentTarget).click();
};

/** @param {Column<any>} column */
const classOf = ({ number, wide, spare }) =>
  [number && 'number', wide && 'rest', spare && 'spare'].filter(Boolean).join(' ') || nothing;

/**
 * Missing values compare as smallest.
 *
 * @param {string | number | null | undefined} left
 * @param {string | number | null | undefined} right
 */
function compare(left, right) {
  if (left === null || left === undefined) return right === null || right === undefined ? 0 : -1;
  if (right === null || right === undefined) return 1;
  if (typeof left === 'number' && typeof right === 'number') return left - right;
  return String(left) < String(right) ? -1 : Number(String(left) > String(right));
}
