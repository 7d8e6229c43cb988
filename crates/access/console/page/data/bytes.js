/** Names and values are bytes. In JSON they are text, or base64 where they are not UTF-8. */

/** @typedef {import('./types.js').Bytes} Bytes */

/** @param {Bytes} bytes */
export function toArray(bytes) {
  if (typeof bytes === 'string') return new TextEncoder().encode(bytes);
  return Uint8Array.from(atob(bytes.base64), (one) => one.charCodeAt(0));
}

/**
 * @param {Uint8Array} array
 * @returns {Bytes}
 */
export function fromArray(array) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(array);
  } catch {
    let text = '';
    // Convert in chunks: the number of arguments per call is limited.
    for (let at = 0; at < array.length; at += 8192) text += String.fromCharCode(...array.subarray(at, at + 8192));
    return { base64: btoa(text) };
  }
}

/** @param {number} byte */
const escaped = (byte) => `\\x${byte.toString(16).padStart(2, '0')}`;

/**
 * Formats bytes as one line, escaping unprintable characters.
 *
 * @param {Bytes | {cut: number, value: Bytes}} bytes
 * @returns {string}
 */
export function toLine(bytes) {
  if (typeof bytes === 'object' && 'cut' in bytes) return `${toLine(bytes.value)} …`;
  if (typeof bytes === 'string') {
    return bytes.replace(/[\p{Cc}\u2028\u2029\u202a-\u202e\u2066-\u2069]/gu, (one) => {
      if (one === '\n') return '\\n';
      if (one === '\t') return '\\t';
      if (one === '\r') return '\\r';
      return one < '\u0100' ? escaped(one.charCodeAt(0)) : `\\u${one.charCodeAt(0).toString(16)}`;
    });
  }
  let line = '';
  for (const byte of toArray(bytes)) line += byte > 31 && byte < 127 && byte !== 92 ? String.fromCharCode(byte) : escaped(byte);
  return line;
}

/**
 * Encodes bytes losslessly as a string, for map keys and URLs.
 *
 * @param {Bytes} bytes
 */
export function toId(bytes) {
  if (typeof bytes !== 'string') return `base64:${bytes.base64}`;
  return /^$|^(base64|text):/.test(bytes) ? `text:${bytes}` : bytes;
}

/**
 * @param {string} id
 * @returns {Bytes}
 */
export function fromId(id) {
  if (id.startsWith('base64:')) return { base64: id.slice(7) };
  return id.startsWith('text:') ? id.slice(5) : id;
}

/**
 * Splits a line as redis-cli does: words, "quoted \x00 with escapes", 'quoted'.
 *
 * @param {string} line
 * @returns {Bytes[]}
 */
export function toArguments(line) {
  const found = [];
  const word = /\s*(?:"((?:[^"\\]|\\.)*)"|'((?:[^'\\]|\\.)*)'|([^\s"']\S*))(?=\s|$)/gy;
  let end = 0;
  for (let match = word.exec(line); match; match = word.exec(line)) {
    end = word.lastIndex;
    const [, double, single, plain] = match;
    if (double !== undefined) found.push(unescape(double));
    else found.push(single === undefined ? /** @type {string} */ (plain) : single.replace(/\\'/g, "'"));
  }
  if (line.slice(end).trim()) throw new Error('Unbalanced quotation marks, or no space after a closing quote.');
  return found;
}

/** @param {string} text */
function unescape(text) {
  const names = /** @type {Record<string, number>} */ ({ n: 10, r: 13, t: 9, b: 8, a: 7 });
  const bytes = [];
  for (const [part] of text.matchAll(/\\x[0-9a-fA-F]{2}|\\.|[^\\]+/gs)) {
    if (part.startsWith('\\x') && part.length === 4) bytes.push(Number.parseInt(part.slice(2), 16));
    else if (part.startsWith('\\')) bytes.push(...(part[1] in names ? [names[part[1]]] : toArray(part.slice(1))));
    else for (const byte of toArray(part)) bytes.push(byte);
  }
  return fromArray(Uint8Array.from(bytes));
}

/**
 * Quotes an argument for the command line.
 *
 * @param {Bytes} bytes
 */
export function quoted(bytes) {
  const line = typeof bytes === 'string' ? toLine(bytes.replace(/\\/g, '\\\\')) : toLine(bytes);
  if (line && !/[\s"'\\]/.test(line)) return line;
  return `"${line.replace(/"/g, '\\"')}"`;
}
