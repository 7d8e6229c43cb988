/** An index's schema, and the dialogs that create and drop indexes. */

import { html } from '../vendor/lit-html.js';
import { quoted, toArguments } from '../data/bytes.js';
import { count, size } from '../data/format.js';
import { objectOf } from '../data/reply.js';
import { listOf } from '../data/search.js';
import { change } from '../parts/change.js';
import { properties } from '../parts/properties.js';

/** @param {Record<string, any>?} info  The reply to FT.INFO. */
export const fieldsOf = (info) => listOf(info?.attributes).map(objectOf);

/** @param {Record<string, any>} info */
export function schema(info) {
  const [definition, errors] = [objectOf(info.index_definition), objectOf(info['Index Errors'])];
  return html`
    <section class="card">${properties({
      'Key type': definition.key_type,
      Prefixes: listOf(definition.prefixes).filter(Boolean).map(quoted).join(' ') || 'all keys',
      ...(definition.filter ? { Filter: definition.filter } : {}),
      Documents: count(Number(info.num_docs)),
      Indexed: `${Math.floor(info.percent_indexed * 100)} %`,
      Memory: size(info.total_index_memory_sz_mb * 2 ** 20 || null),
      'Indexing failures': count(Number(info.hash_indexing_failures)),
      ...(Number(info.hash_indexing_failures) ? { 'Last error': errors['last indexing error'] ?? '', 'Last failed key': errors['last indexing error key'] ?? '' } : {}),
    })}</section>
    <section class="card"><div class="table" role="region" aria-label="Schema" tabindex="0"><table>
      <thead><tr><th scope="col">Field</th><th scope="col">Source</th><th scope="col">Type</th><th scope="col">Options</th></tr></thead>
      <tbody>${fieldsOf(info).map(({ attribute, identifier, type, flags, ...options }) => html`
        <tr><td class="mono">${attribute}</td><td class="mono">${identifier}</td><td>${type}</td>
          <td class="mono">${[...Object.entries(options).flat(), ...listOf(flags)].join(' ')}</td></tr>`)}</tbody>
    </table></div></section>`;
}

/** Returns the name of the new index, or null. */
export async function createIndex() {
  let created = '';
  const done = await change({
    title: 'New index',
    action: 'Create',
    fields: [
      { name: 'name', label: 'Name', required: true },
      { name: 'on', label: 'Key type', choices: [['HASH', 'Hash'], ['JSON', 'JSON']] },
      { name: 'prefixes', label: 'Key prefixes', hint: 'Separated by spaces. Leave empty to index all keys.' },
      { name: 'fields', label: 'Fields', type: 'text', hint: 'One per line, as in FT.CREATE: “name TEXT”, “plan TAG”, “$.price AS price NUMERIC SORTABLE”, “v VECTOR HNSW 6 TYPE FLOAT32 DIM 384 DISTANCE_METRIC COSINE”.' },
    ],
    words({ name, on, prefixes, fields }) {
      const listed = toArguments(prefixes);
      created = name;
      return ['FT.CREATE', name, 'ON', on, ...(listed.length ? ['PREFIX', String(listed.length), ...listed] : []), 'SCHEMA', ...toArguments(fields)];
    },
    done: 'Index created.',
  });
  return done ? created : null;
}

/** @param {import('../data/types.js').Bytes} index */
export const dropIndex = (index) => change({ title: 'Drop the index and keep its documents', action: 'Drop', danger: true, words: () => ['FT.DROPINDEX', index], done: 'Index dropped.' });
