/** Reformats JSON by changing whitespace only. Parsing it would alter numbers, escapes and member order. */

/** Deeper levels are not indented further, which keeps the output linear in the input. */
const INDENT_MAX = 32;

/**
 * Returns the tokens of a JSON object or array, or null for any other text.
 *
 * @param {string} text
 */
function tokensOf(text) {
  if (!/^\s*[[{]/.test(text)) return null;
  try {
    JSON.parse(text);
    return text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]|[^\s[\]{},:]+/g);
  } catch {
    return null;
  }
}

/** @param {string} text */
export const compactJson = (text) => tokensOf(text)?.join('') ?? null;

/** @param {string} text */
export function prettyJson(text) {
  let depth = 0;
  return tokensOf(text)?.map((token, at, tokens) => {
    const previous = tokens[at - 1];
    const isFirst = previous === '{' || previous === '[';
    const closes = token === '}' || token === ']';
    depth += Number(isFirst) - Number(closes);
    if (previous === ',' || isFirst !== closes) return `\n${'  '.repeat(Math.min(depth, INDENT_MAX))}${token}`;
    return previous === ':' ? ` ${token}` : token;
  }).join('') ?? null;
}
