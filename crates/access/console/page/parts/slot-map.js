/**
 * `<slot-map>`: the 16384 slots as a 128 by 128 grid, with one entry of `colours` per slot. Dragging or Shift with the
 * arrow keys selects a range. `onslot` receives the slot under the cursor and `onchosen` the selection.
 */

import { colourNow, onThemeChange } from './colours.js';

const SIDE = 128;
const SLOTS = SIDE * SIDE;

class SlotMap extends HTMLElement {
  #canvas = document.createElement('canvas');
  #cells = new OffscreenCanvas(SIDE, SIDE);
  /** @type {string[]} */
  #colours = [];
  #slot = 0;
  /** @type {number?} */
  #from = null;
  /** @type {[number, number]?} */
  #chosen = null;
  #end = () => {};
  /** @type {(slot: number) => void} */
  onslot = () => {};
  /** @type {(chosen: [number, number] | null) => void} */
  onchosen = () => {};

  connectedCallback() {
    this.replaceChildren(this.#canvas);
    this.tabIndex = 0;
    this.setAttribute('role', 'application');
    this.setAttribute('aria-label', 'Slot map. Use the arrow keys to move and hold Shift to select. The table lists totals per shard');
    this.addEventListener('pointerdown', this.#down);
    this.addEventListener('pointermove', this.#move);
    this.addEventListener('pointerup', this.#up);
    this.addEventListener('keydown', this.#keys);
    const observer = new ResizeObserver(() => this.#fit());
    observer.observe(this);
    const end = onThemeChange(() => this.#draw());
    this.#end = () => {
      observer.disconnect();
      end();
    };
  }

  /** Rounds the cell size down to whole device pixels, so that all cells are equal. */
  #fit() {
    const cell = Math.max(1, Math.floor((this.clientWidth * devicePixelRatio) / SIDE));
    this.#canvas.width = SIDE * cell;
    this.#canvas.height = SIDE * cell;
    this.#canvas.style.width = `${(SIDE * cell) / devicePixelRatio}px`;
    this.#draw();
  }

  disconnectedCallback() {
    this.#end();
  }

  /** @param {string[]} colours */
  set colours(colours) {
    if (colours === this.#colours) return;
    this.#colours = colours;
    const context = /** @type {OffscreenCanvasRenderingContext2D} */ (this.#cells.getContext('2d'));
    context.clearRect(0, 0, SIDE, SIDE);
    for (let slot = 0; slot < colours.length; slot += 1) {
      context.fillStyle = colours[slot];
      context.fillRect(slot % SIDE, Math.floor(slot / SIDE), 1, 1);
    }
    this.#draw();
  }

  /** @param {[number, number] | null} chosen */
  set chosen(chosen) {
    if (chosen?.[0] === this.#chosen?.[0] && chosen?.[1] === this.#chosen?.[1]) return;
    this.#chosen = chosen;
    this.#draw();
  }

  #draw() {
    const context = /** @type {CanvasRenderingContext2D} */ (this.#canvas.getContext('2d'));
    const cell = this.#canvas.width / SIDE;
    context.clearRect(0, 0, this.#canvas.width, this.#canvas.height);
    context.imageSmoothingEnabled = false;
    context.globalAlpha = this.#chosen ? 0.3 : 1;
    context.drawImage(this.#cells, 0, 0, this.#canvas.width, this.#canvas.height);
    context.globalAlpha = 1;
    if (this.#chosen) {
      context.save();
      context.beginPath();
      for (const [x, y, width] of rowsOf(this.#chosen)) context.rect(x * cell, y * cell, width * cell, cell);
      context.clip();
      context.drawImage(this.#cells, 0, 0, this.#canvas.width, this.#canvas.height);
      context.restore();
    }
    if (cell >= 4) grid(context, cell);
    context.strokeStyle = colourNow('text');
    context.lineWidth = 2;
    if (this.matches(':focus-visible') || this.#from !== null) {
      context.strokeRect((this.#slot % SIDE) * cell, Math.floor(this.#slot / SIDE) * cell, cell, cell);
    }
  }

  /** @param {PointerEvent} event */
  #at(event) {
    const box = this.#canvas.getBoundingClientRect();
    const place = (/** @type {number} */ offset, /** @type {number} */ length) => Math.min(SIDE - 1, Math.max(0, Math.floor((offset / length) * SIDE)));
    return place(event.clientY - box.top, box.height) * SIDE + place(event.clientX - box.left, box.width);
  }

  #down = (/** @type {PointerEvent} */ event) => {
    this.setPointerCapture(event.pointerId);
    this.#from = this.#at(event);
    this.#choose(null);
  };

  #move = (/** @type {PointerEvent} */ event) => {
    const slot = this.#at(event);
    if (slot === this.#slot) return;
    this.#slot = slot;
    this.onslot(slot);
    if (this.#from !== null) this.#choose([Math.min(this.#from, slot), Math.max(this.#from, slot)]);
  };

  #up = () => {
    this.#from = null;
    this.#draw();
  };

  #keys = (/** @type {KeyboardEvent} */ event) => {
    const step = /** @type {Record<string, number>} */ ({ ArrowLeft: -1, ArrowRight: 1, ArrowUp: -SIDE, ArrowDown: SIDE })[event.key];
    if (event.key === 'Escape') this.#choose(null);
    if (!step) return;
    event.preventDefault();
    const from = event.shiftKey ? (this.#from ?? this.#slot) : null;
    this.#slot = Math.min(SLOTS - 1, Math.max(0, this.#slot + step));
    this.#from = from;
    this.onslot(this.#slot);
    this.#choose(from === null ? this.#chosen : [Math.min(from, this.#slot), Math.max(from, this.#slot)]);
  };

  /** @param {[number, number] | null} chosen */
  #choose(chosen) {
    this.#chosen = chosen;
    this.onchosen(chosen);
    this.#draw();
  }
}

/** @param {CanvasRenderingContext2D} context @param {number} cell */
function grid(context, cell) {
  context.fillStyle = colourNow('surface');
  context.globalAlpha = 0.35;
  for (let at = 1; at <= SIDE; at += 1) {
    context.fillRect(at * cell - 1, 0, 1, SIDE * cell);
    context.fillRect(0, at * cell - 1, SIDE * cell, 1);
  }
  context.globalAlpha = 1;
}

/**
 * Splits a slot range into row segments: column, row, width.
 *
 * @param {[number, number]} range
 */
function* rowsOf([first, last]) {
  for (let row = Math.floor(first / SIDE); row <= Math.floor(last / SIDE); row += 1) {
    const from = Math.max(first, row * SIDE);
    const to = Math.min(last, row * SIDE + SIDE - 1);
    yield [from % SIDE, row, to - from + 1];
  }
}

customElements.define('slot-map', SlotMap);
