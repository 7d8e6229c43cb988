/** The current user and read-only flag. The back end enforces both; the page only displays them. */

import { refresh } from '../parts/refresh.js';
import { get, post } from './api.js';

/** @typedef {import('./types.js').Session} Session */

const NAME = 'slotward-logged-in';

export const session = { value: /** @type {Session?} */ (null) };

/** Whether the user logged in explicitly. `default` may not need a password. */
export function isLoggedIn() {
  try {
    return sessionStorage.getItem(NAME) === 'yes';
  } catch {
    return session.value?.user !== 'default';
  }
}

/** @param {boolean} yes */
function remember(yes) {
  try {
    if (yes) sessionStorage.setItem(NAME, 'yes');
    else sessionStorage.removeItem(NAME);
  } catch {
    // Storage is unavailable; `isLoggedIn` falls back to the user name.
  }
}

export async function load() {
  session.value = await get('session');
  refresh();
}

/** @param {string} user @param {string} password */
export async function logIn(user, password) {
  session.value = await post('login', { user, password });
  remember(true);
  refresh();
}

export async function logOut() {
  await post('logout', {});
  remember(false);
  await load();
}

/** @param {boolean} readOnly */
export async function setReadOnly(readOnly) {
  session.value = await post('session', { readOnly });
  refresh();
}
