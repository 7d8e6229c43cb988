/** MessagePack decoder (see msgpack.org). Throws unless the input is exactly one value. */

const text = new TextDecoder('utf-8', { fatal: true });

/** @param {Uint8Array} bytes */
export function decode(bytes) {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
  let at = 0;

  /** @param {number} length */
  const take = (length) => {
    if (at + length > bytes.length) throw new RangeError('truncated input');
    at += length;
    return at - length;
  };
  /** @param {number} width */
  const unsigned = (width) => {
    const from = take(width);
    if (width === 8) return plain(view.getBigUint64(from));
    if (width === 4) return view.getUint32(from);
    return width === 2 ? view.getUint16(from) : view.getUint8(from);
  };
  /** @param {number} width */
  const signed = (width) => {
    const from = take(width);
    if (width === 8) return plain(view.getBigInt64(from));
    if (width === 4) return view.getInt32(from);
    return width === 2 ? view.getInt16(from) : view.getInt8(from);
  };
  /** @param {number} length */
  const string = (length) => text.decode(bytes.subarray(take(length), at));
  /** @param {number} length */
  const binary = (length) =>
    Array.from(bytes.subarray(take(length), at), (byte) => byte.toString(16).padStart(2, '0')).join(' ');
  /** @param {number} length @param {number} depth */
  const array = (length, depth) => {
    // Each item takes at least one byte, so reject lengths that exceed the remaining input.
    if (length > bytes.length - at) throw new RangeError('truncated input');
    return Array.from({ length }, () => value(depth + 1));
  };
  /** @param {number} length @param {number} depth */
  const map = (length, depth) => {
    if (length * 2 > bytes.length - at) throw new RangeError('truncated input');
    /** @type {[string, unknown][]} */
    const entries = [];
    for (let index = 0; index < length; index += 1) {
      const key = value(depth + 1);
      entries.push([typeof key === 'string' ? key : JSON.stringify(key), value(depth + 1)]);
    }
    return Object.fromEntries(entries);
  };
  /** @param {number} length */
  const extension = (length) => ({ extension: signed(1), bytes: binary(length) });

  /**
   * @param {number} depth
   * @returns {unknown}
   */
  const value = (depth) => {
    if (depth > 100) throw new RangeError('too deep');
    const kind = unsigned(1);
    const tag = Number(kind);
    if (tag < 0x80) return tag;
    if (tag >= 0xe0) return tag - 256;
    if (tag < 0x90) return map(tag & 15, depth);
    if (tag < 0xa0) return array(tag & 15, depth);
    if (tag < 0xc0) return string(tag & 31);
    switch (tag) {
      case 0xc0: return null;
      case 0xc2: return false;
      case 0xc3: return true;
      case 0xc4: case 0xc5: case 0xc6: return binary(Number(unsigned(1 << (tag - 0xc4))));
      case 0xc7: case 0xc8: case 0xc9: return extension(Number(unsigned(1 << (tag - 0xc7))));
      case 0xca: return view.getFloat32(take(4));
      case 0xcb: return view.getFloat64(take(8));
      case 0xcc: case 0xcd: case 0xce: case 0xcf: return unsigned(1 << (tag - 0xcc));
      case 0xd0: case 0xd1: case 0xd2: case 0xd3: return signed(1 << (tag - 0xd0));
      case 0xd4: case 0xd5: case 0xd6: case 0xd7: case 0xd8: return extension(1 << (tag - 0xd4));
      case 0xd9: case 0xda: case 0xdb: return string(Number(unsigned(1 << (tag - 0xd9))));
      case 0xdc: case 0xdd: return array(Number(unsigned(tag === 0xdc ? 2 : 4)), depth);
      case 0xde: case 0xdf: return map(Number(unsigned(tag === 0xde ? 2 : 4)), depth);
      default: throw new RangeError('not MessagePack');
    }
  };

  const found = value(0);
  if (at !== bytes.length) throw new RangeError('trailing bytes');
  return found;
}

/** @param {bigint} value */
const plain = (value) => (Number.isSafeInteger(Number(value)) ? Number(value) : String(value));
