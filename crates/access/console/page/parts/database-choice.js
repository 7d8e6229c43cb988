/** Database selector. The selection is stored in the URL. */

import { html, nothing } from '../vendor/lit-html.js';
import { change, database } from '../data/address.js';
import { get } from '../data/api.js';
import { refresh } from './refresh.js';
import { typed } from './typed.js';

/** Further databases can be selected in the URL. */
const LISTED_MAX = 1024;

let count = 1;

export async function loadDatabases() {
  ({ count } = await get('databases').catch(() => ({ count: 1 })));
  refresh();
}

export function databaseChoice() {
  const numbers = [...new Set([...Array(Math.min(count, LISTED_MAX)).keys(), database()])];
  return numbers.length < 2 ? nothing : html`
    <select aria-label="Database" @change=${typed((db) => change({ db: Number(db) || null, key: null }, { kept: true }))}>
      ${numbers.map((db) => html`<option value=${db} .selected=${db === database()}>db ${db}</option>`)}
    </select>`;
}
