/** Input handler that passes on the new value, then renders to keep the field and the state in sync. */

import { refresh } from './refresh.js';

/** @param {(value: string) => void} call */
export const typed = (call) => (/** @type {Event} */ event) => {
  call(/** @type {HTMLInputElement} */ (event.currentTarget).value);
  refresh();
};

/** Submit handler for a form that stays on the page. @param {() => unknown} call */
export const submitted = (call) => (/** @type {Event} */ event) => {
  event.preventDefault();
  call();
};
