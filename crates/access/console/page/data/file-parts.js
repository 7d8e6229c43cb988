/** Splits a file at line ends without loading it. */

const NEWLINE = 10;

/**
 * Yields parts of at most `bytes`. A longer line is a part of its own.
 *
 * @param {Blob} file @param {number} bytes
 */
export async function* lineParts(file, bytes) {
  let start = 0;
  for (let at = 0; at < file.size;) {
    const window = new Uint8Array(await file.slice(at, at + bytes).arrayBuffer());
    const end = at === start ? window.lastIndexOf(NEWLINE) : window.indexOf(NEWLINE);
    at += end < 0 ? window.length : end + 1;
    if (end < 0 && at < file.size) continue;
    yield file.slice(start, at);
    start = at;
  }
}
