/** Detects and decodes value formats: JSON and MessagePack, optionally compressed with gzip or zlib. */

import { fromArray, toArray } from './bytes.js';
import { prettyJson } from './json-text.js';
import { decode as decodeMessagePack } from './msgpack.js';

/** @typedef {import('./types.js').Bytes} Bytes */
/** @typedef {{format: string, text: string, editable: boolean}} Decoded */

/** Limit on decompressed bytes: a few kilobytes can expand to gigabytes. */
const UNPACKED_MAX = 4 << 20;

/**
 * @param {Bytes} bytes
 * @returns {Promise<Decoded>}
 */
export async function decode(bytes) {
  const array = toArray(bytes);
  const packing = packingOf(array);
  if (packing) {
    const inner = await unpack(array, packing).catch(() => null);
    if (inner) {
      const within = await decode(fromArray(inner));
      return { ...within, format: `${packing === 'deflate' ? 'zlib' : 'gzip'} › ${within.format}`, editable: false };
    }
  }
  if (typeof bytes === 'string') {
    const json = prettyJson(bytes);
    return json === null ? { format: 'Text', text: bytes, editable: true } : { format: 'JSON', text: json, editable: true };
  }
  try {
    const value = decodeMessagePack(array);
    if (value && typeof value === 'object') {
      return { format: 'MessagePack', text: JSON.stringify(value, null, 2), editable: false };
    }
  } catch {
    // Not MessagePack.
  }
  return { format: 'Hex', text: hex(array), editable: false };
}

/**
 * @param {Uint8Array} array
 * @returns {'gzip' | 'deflate' | null}
 */
function packingOf(array) {
  if (array[0] === 0x1f && array[1] === 0x8b) return 'gzip';
  return array[0] === 0x78 && ((array[0] << 8) | array[1]) % 31 === 0 && array.length > 6 ? 'deflate' : null;
}

/**
 * @param {Uint8Array} array
 * @param {CompressionFormat} packing
 */
async function unpack(array, packing) {
  const stream = new Blob([/** @type {BlobPart} */ (array)]).stream().pipeThrough(new DecompressionStream(packing));
  const reader = stream.getReader();
  const parts = [];
  let length = 0;
  for (let part = await reader.read(); !part.done && length < UNPACKED_MAX; part = await reader.read()) {
    parts.push(part.value);
    length += part.value.length;
  }
  reader.cancel().catch(() => {});
  return new Uint8Array(await new Blob(/** @type {BlobPart[]} */ (parts)).arrayBuffer());
}

/** @param {Uint8Array} array */
export function hex(array) {
  const lines = [];
  for (let at = 0; at < Math.min(array.length, 65_536); at += 16) {
    const row = [...array.subarray(at, at + 16)];
    const codes = row.map((byte) => byte.toString(16).padStart(2, '0')).join(' ');
    const signs = row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : '·')).join('');
    lines.push(`${at.toString(16).padStart(6, '0')}  ${codes.padEnd(47)}  ${signs}`);
  }
  if (array.length > 65_536) lines.push(`… ${array.length - 65_536} more bytes`);
  return lines.join('\n');
}
