/** Light, dark or system theme, saved in local storage. */

import { refresh } from './refresh.js';

/** @typedef {'auto' | 'light' | 'dark'} Theme */
const NAME = 'slotward-colours';
/** @type {Theme[]} */
const ALL = ['auto', 'light', 'dark'];

/** @type {Theme} */
let chosen = 'auto';
try {
  chosen = ALL.find((one) => one === localStorage.getItem(NAME)) ?? 'auto';
} catch {
  // Storage is unavailable; the choice lasts until the page is closed.
}
apply();

function apply() {
  if (chosen === 'auto') delete document.documentElement.dataset.theme;
  else document.documentElement.dataset.theme = chosen;
}

export const theme = () => chosen;

export function nextTheme() {
  chosen = ALL[(ALL.indexOf(chosen) + 1) % ALL.length];
  apply();
  try {
    localStorage.setItem(NAME, chosen);
  } catch {
    // As above.
  }
  refresh();
}
