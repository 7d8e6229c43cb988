/** Search commands and their replies, in RESP2 or RESP3. */

import { command } from './api.js';
import { toArguments } from './bytes.js';
import { objectOf } from './reply.js';

/** @typedef {import('./types.js').Bytes} Bytes */
/** @typedef {{id: Bytes, fields: Record<string, any>}} Row */
/** @typedef {{total: number, rows: Row[], warnings: string[], hasMore: boolean, tookMs: number}} Results */
/** @typedef {{index: Bytes, query: string, dialect: string, sort: string, order: string, steps: string, page: number}} Query */

export const PAGE_ROWS = 50;

/** @param {any} reply @returns {any[]} */
export const listOf = (reply) => (Array.isArray(reply) ? reply : reply?.set ?? []);

/** @param {Query} request */
const dialectOf = ({ dialect }) => (dialect ? ['DIALECT', dialect] : []);

/** @param {Query} request @returns {Promise<string>} */
export const explain = (request) => command(['FT.EXPLAIN', request.index, request.query || '*', ...dialectOf(request)]);

/** @param {Query} request */
export async function search(request) {
  const { index, query, sort, order, page } = request;
  const results = await run(['FT.SEARCH', index, query || '*', ...(sort ? ['SORTBY', sort, order || 'ASC'] : []),
    'LIMIT', String(page * PAGE_ROWS), String(PAGE_ROWS), ...dialectOf(request)]);
  return { ...results, hasMore: (page + 1) * PAGE_ROWS < results.total };
}

/** @param {Query} request */
export async function aggregate(request) {
  const { index, query, steps, page } = request;
  const words = toArguments(steps);
  if (words.some((word) => /^WITHCURSOR$/i.test(String(word)))) throw new Error('Remove WITHCURSOR: this view pages the results itself.');
  // A second limit would replace the user's.
  const isLimited = words.some((word, at) => /^(LIMIT|MAX)$/i.test(String(word)) && !/^(REDUCE|AS)$/i.test(String(words[at - 1])));
  const results = await run(['FT.AGGREGATE', index, query || '*', ...words,
    ...(isLimited ? [] : ['LIMIT', String(page * PAGE_ROWS), String(PAGE_ROWS + 1)]), ...dialectOf(request)]);
  const rows = results.rows.slice(isLimited ? page * PAGE_ROWS : 0);
  return { ...results, rows: rows.slice(0, PAGE_ROWS), hasMore: rows.length > PAGE_ROWS };
}

/** @param {Bytes[]} words @returns {Promise<Results>} */
async function run(words) {
  const started = performance.now();
  const whole = await command(words);
  const reply = whole.cut ? whole.value : whole;
  const common = { tookMs: performance.now() - started, hasMore: false, warnings: whole.cut ? ['The page exceeds 1 MiB and is truncated.'] : [] };
  if (Array.isArray(reply)) {
    const rows = reply.flatMap((item, at) => (Array.isArray(item) ? [{ id: reply[at - 1], fields: objectOf(item) }] : []));
    return { ...common, total: reply[0], rows };
  }
  const { total_results: total, results, warning } = objectOf(reply);
  const rows = listOf(results).map(objectOf).map((row) => ({ id: row.id ?? '', fields: objectOf(row.extra_attributes) }));
  return { ...common, total, rows, warnings: [...common.warnings, ...listOf(warning)] };
}
