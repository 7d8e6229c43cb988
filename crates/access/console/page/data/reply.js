/** Replies as text, the way redis-cli shows them. */

import { quoted, toLine } from './bytes.js';

/**
 * @param {any} reply
 * @param {{inset?: string, plain?: boolean}} [options]  `plain`: preserve line breaks in a top-level string.
 * @returns {string}
 */
export function show(reply, { inset = '', plain = false } = {}) {
  if (reply === null) return '(nil)';
  if (typeof reply === 'number') return plain ? `(integer) ${reply}` : String(reply);
  if (typeof reply === 'boolean') return `(${reply})`;
  if (typeof reply === 'string') {
    if (!plain) return `"${toLine(reply)}"`;
    return reply.includes('\n') || /^[A-Z]+$/.test(reply) ? reply.replaceAll('\r\n', '\n') : quotedText(reply);
  }
  if (Array.isArray(reply)) return list(reply, inset, 'empty array');
  if ('base64' in reply) return `"${toLine(reply)}"`;
  if ('error' in reply) return `(error) ${reply.error}`;
  if ('number' in reply) return String(reply.number);
  if ('set' in reply) return list(reply.set, inset, 'empty set');
  if ('map' in reply) return map(reply.map, inset);
  if ('cut' in reply) return `${show(reply.value, { inset, plain })}\n… truncated (${reply.cut} bytes in total)`;
  return JSON.stringify(reply);
}

/**
 * Converts a RESP3 map, or a flat RESP2 array of names and values, to an object.
 *
 * @param {any} reply
 * @returns {Record<string, any>}
 */
export function objectOf(reply) {
  if (Array.isArray(reply)) {
    return Object.fromEntries(Array.from({ length: reply.length >> 1 }, (_, at) => [String(reply[at * 2]), reply[at * 2 + 1]]));
  }
  return reply?.map ? Object.fromEntries(reply.map) : reply ?? {};
}

/** @param {string} text */
const quotedText = (text) => (text === '' ? '""' : `"${quoted(`${text} `).slice(1, -2)}"`);

/** @param {any[]} items @param {string} inset @param {string} none */
function list(items, inset, none) {
  if (!items.length) return `(${none})`;
  const width = String(items.length).length;
  const deeper = `${inset}${' '.repeat(width + 2)}`;
  return items.map((item, at) => `${at ? inset : ''}${String(at + 1).padStart(width)}) ${show(item, { inset: deeper })}`).join('\n');
}

/** @param {[any, any][]} pairs @param {string} inset */
function map(pairs, inset) {
  if (!pairs.length) return '(empty map)';
  return pairs.map(([key, value], at) => {
    const name = typeof key === 'string' ? toLine(key) : show(key);
    return `${at ? inset : ''}${name}: ${show(value, { inset: `${inset}${' '.repeat(Math.min(name.length, 12) + 2)}` })}`;
  }).join('\n');
}
