/** Human-readable numbers, sizes and times. Missing values are shown as a dash. */

const whole = new Intl.NumberFormat('en');
const brief = new Intl.NumberFormat('en', { notation: 'compact', maximumFractionDigits: 1 });

/** @typedef {number | null | undefined} Maybe */

/** @param {Maybe} value */
export const count = (value) => (value == null ? '–' : whole.format(value));

/** @param {Maybe} value */
export function short(value) {
  if (value == null) return '–';
  return Math.abs(value) < 10_000 ? whole.format(Math.round(value * 10) / 10) : brief.format(value);
}

/** @param {Maybe} value */
export function size(value) {
  if (value == null) return '–';
  const units = ['B', 'KB', 'MB', 'GB', 'TB', 'PB'];
  let at = 0;
  let rest = value;
  while (Math.abs(rest) >= 1000 && at < units.length - 1) {
    rest /= 1000;
    at += 1;
  }
  return `${rest < 10 && at > 0 ? rest.toFixed(1) : Math.round(rest)} ${units[at]}`;
}

/** @param {Maybe} ms */
export function duration(ms) {
  if (ms == null) return '–';
  if (ms === 0) return '0 s';
  if (ms < 1) return `${Math.round(ms * 1000)} µs`;
  if (ms < 1000) return `${ms < 10 ? ms.toFixed(1).replace('.0', '') : Math.round(ms)} ms`;
  const seconds = ms / 1000;
  if (seconds < 60) return `${seconds < 10 ? seconds.toFixed(1).replace('.0', '') : Math.round(seconds)} s`;
  /** @type {[number, string, number, string][]} */
  const steps = [[3600, 'min', 60, 's'], [86_400, 'h', 3600, 'min'], [Infinity, 'd', 86_400, 'h']];
  const lower = /** @type {Record<string, number>} */ ({ s: 1, min: 60, h: 3600 });
  for (const [below, unit, of, next] of steps) {
    if (seconds < below) {
      const rest = Math.floor((seconds % of) / lower[next]);
      return `${Math.floor(seconds / of)} ${unit}${rest ? ` ${rest} ${next}` : ''}`;
    }
  }
  return '–';
}

/** @param {number} ms */
export const clock = (ms) => new Date(ms).toLocaleTimeString('en-GB');

/** @param {number} ms */
export const clockMs = (ms) => `${clock(ms)}.${String(Math.floor(ms % 1000)).padStart(3, '0')}`;

/** @param {number} ms */
export function day(ms) {
  const date = new Date(ms);
  if (date.toDateString() === new Date().toDateString()) return 'Today';
  return date.toLocaleDateString('en-GB', { weekday: 'short', day: 'numeric', month: 'long', year: 'numeric' });
}

/** @param {number} ms */
export const since = (ms) => `${duration(Math.max(0, Date.now() - ms))} ago`;

/**
 * @param {number} value
 * @param {string} one
 * @param {string} [many]
 */
export const plural = (value, one, many = `${one}s`) => `${count(value)} ${value === 1 ? one : many}`;

/** @param {[number, number][]} ranges */
export const slotCount = (ranges) => ranges.reduce((sum, [first, last]) => sum + last - first + 1, 0);

/** @param {[number, number][]} ranges */
export const slotRanges = (ranges) =>
  ranges.map(([first, last]) => (first === last ? `${first}` : `${first}–${last}`)).join(', ');
