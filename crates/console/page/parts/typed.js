/** Input handler that passes on the new value, then renders to keep the field and the state in sync. */

import { refresh } from './refresh.js';

/** @param {(value: string) => void} call */
export const typed = (call) => (/** @type {Event} */ event) => {
  call(/** @type {HTMLInputElement} */ (event.currentTarget).value);
  refresh();
};
