/** An element of a vector set: its vector and its nearest neighbors. */

import { html } from '../vendor/lit-html.js';
import { command } from '../data/api.js';
import { toLine } from '../data/bytes.js';
import { Asked } from '../parts/asked.js';
import { ask } from '../parts/dialog.js';
import { Table } from '../parts/table.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */

/** @param {Bytes} key @param {Bytes} element */
export async function showVector(key, element) {
  const replies = new Asked('the vector', () => Promise.all([command(['VEMB', key, element]), command(['VSIM', key, 'ELE', element, 'WITHSCORES'])]));
  /** @type {Table<[Bytes, number]>} */
  const table = new Table('Nearest elements', [
    { title: 'Nearest elements', cell: ([name]) => html`<span class="mono">${toLine(name)}</span>`, wide: true },
    { title: 'Similarity', cell: ([, score]) => Number(score).toFixed(4), number: true },
  ]);
  void replies.again();
  await ask({
    title: `Vector of ${toLine(element)}`,
    wide: true,
    body: () => replies.render(([vector, nearest]) => html`
      <pre class="text" tabindex="0">${vector?.join(', ')}</pre>${table.render(Array.isArray(nearest) ? [] : nearest.map)}`),
  });
}
