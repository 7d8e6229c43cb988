/** Recently viewed keys, newest first, kept until the tab is closed. */

const NAME = 'slotward-recent';
const KEPT = 12;

/** @returns {string[]} IDs as returned by `toId`. */
export function recent() {
  try {
    return JSON.parse(sessionStorage.getItem(NAME) ?? '[]');
  } catch {
    return [];
  }
}

/** @param {string} id */
export function remember(id) {
  try {
    sessionStorage.setItem(NAME, JSON.stringify([id, ...recent().filter((one) => one !== id)].slice(0, KEPT)));
  } catch {
    // Storage is unavailable; keep no history.
  }
}
