/** A sparkline of a metric's recent values. */

import { html } from '../vendor/lit-html.js';

const WIDTH = 120;
const HEIGHT = 26;

/** @param {number[]} values */
export function spark(values) {
  const recent = values.slice(-90);
  const high = Math.max(...recent, 1);
  const low = Math.min(...recent, high * 0.6);
  const step = WIDTH / Math.max(1, recent.length - 1);
  const points = recent.map((value, at) => `${(at * step).toFixed(1)},${(HEIGHT - 2 - ((value - low) / (high - low || 1)) * (HEIGHT - 4)).toFixed(1)}`);
  return html`<svg class="spark" viewBox="0 0 120 26" preserveAspectRatio="none" aria-hidden="true"><polyline points=${points.join(' ')}></polyline></svg>`;
}
