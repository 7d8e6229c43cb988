/** Restores the line endings that a text area has normalized to LF. */

const LINE_ENDING = /\r\n|\r|\n/g;

/** How far to look ahead for a line after a deletion. */
const LOOKAHEAD_LINES = 200;

/**
 * Returns `edited` with the line endings of `original`. A new line gets the ending of its neighbor.
 *
 * @param {string} original
 * @param {string} edited
 */
export function restoreLineEndings(original, edited) {
  if (!original.includes('\r')) return edited;
  const endings = original.match(LINE_ENDING) ?? [];
  const [before, after] = [original.split(LINE_ENDING), edited.split(LINE_ENDING)];
  const sources = sourceLines(before, after);
  const last = after.pop();
  return after.map((line, at) => line + endings[Math.min(sources[at], endings.length - 1)]).join('') + last;
}

/**
 * Returns, for each line of `after`, the index of the corresponding line of `before`.
 *
 * @param {string[]} before
 * @param {string[]} after
 */
function sourceLines(before, after) {
  const shorter = Math.min(before.length, after.length);
  let [prefix, suffix] = [0, 0];
  while (prefix < shorter && before[prefix] === after[prefix]) prefix += 1;
  while (prefix + suffix < shorter && before.at(-1 - suffix) === after.at(-1 - suffix)) suffix += 1;
  const end = before.length - suffix;
  let next = prefix;
  let unmatched = 0;
  return after.map((line, at) => {
    if (at < prefix) return at;
    if (at >= after.length - suffix) return at + before.length - after.length;
    const offset = before.slice(next, Math.min(end, next + unmatched + LOOKAHEAD_LINES)).indexOf(line);
    unmatched = offset < 0 ? unmatched + 1 : 0;
    next += offset + 1;
    return Math.max(0, Math.min(next + unmatched, end) - 1);
  });
}
