/** Shows and edits one key: its metadata, TTL and value. */

import { html, nothing } from '../vendor/lit-html.js';
import { change as changeAddress, go } from '../data/address.js';
import { Problem, post } from '../data/api.js';
import { fromArray, toArray, toId, toLine } from '../data/bytes.js';
import { nodeName } from '../data/cluster.js';
import { deleteKey, replaceValue, validTtl } from '../data/edits.js';
import { duration, plural, size } from '../data/format.js';
import { remember } from '../data/recent.js';
import { change } from '../parts/change.js';
import { ask } from '../parts/dialog.js';
import { complain, tell } from '../parts/notice.js';
import { properties } from '../parts/properties.js';
import { refresh } from '../parts/refresh.js';
import { sign } from '../parts/signs.js';
import { loading, problem } from '../parts/states.js';
import { kinds } from './item-kinds.js';
import { ItemsView } from './items.js';
import { typeName } from './keys.js';
import { SeriesView } from './series.js';
import { TextView } from './text.js';
import { downloadValue, isPlain, replaceFromFile } from './value-file.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {import('../data/types.js').Value & {slot?: number, node?: string}} Value */

const PAGE = 200;

/** Longer strings are truncated. */
const STRING_MAX = 1 << 20;

/**
 * Joins a string's chunks before decoding, because a chunk may end inside a UTF-8 sequence.
 *
 * @param {Value} value
 * @param {Bytes} key
 * @returns {Promise<Value>}
 */
async function whole(value, key) {
  if (value.type !== 'string' || !value.cursor) return value;
  const pieces = [toArray(value.value)];
  let length = pieces[0].length;
  let { cursor } = value;
  while (cursor && length < STRING_MAX) {
    const next = await post('key', { key, cursor });
    pieces.push(toArray(next.value));
    length += pieces[pieces.length - 1].length;
    ({ cursor } = next);
  }
  const all = new Uint8Array(length);
  let at = 0;
  for (const piece of pieces) {
    all.set(piece, at);
    at += piece.length;
  }
  return { ...value, cursor, value: fromArray(all) };
}

export class ValueView {
  /** @type {Value?} */
  #value = null;
  /** @type {unknown} */
  #problem = null;
  /** @type {{render: () => unknown, close?: () => void}?} */
  #body = null;
  #askedMs = 0;

  /** @param {string} id @param {Bytes} key @param {() => void} changed  Called when the key list needs reloading. */
  constructor(id, key, changed) {
    this.id = id;
    this.key = key;
    this.changed = changed;
    void this.load();
  }

  load = async () => {
    try {
      const value = await whole(/** @type {Value} */ (await post('key', { key: this.key, count: PAGE, reverse: true })), this.key);
      this.#value = value;
      this.#askedMs = Date.now();
      this.#problem = null;
      remember(this.id);
      this.close();
      this.#body = this.#bodyOf(value);
    } catch (error) {
      this.#problem = error;
      if (error instanceof Problem && error.status === 404) [this.#value, this.#body] = [null, null];
    }
    refresh();
  };

  /** @param {Value} value */
  #bodyOf(value) {
    const previous = this.#body;
    if (value.type in kinds) {
      if (previous instanceof ItemsView && previous.value.type === value.type) return previous.reset(value);
      return new ItemsView(this.key, value, this.load);
    }
    if (value.type === 'TSDB-TYPE') return new SeriesView(this.key, value.value, previous instanceof SeriesView ? previous.options : undefined);
    if (!isPlain(value.type)) return { render: () => properties(value.value) };
    const given = value.cursor ? { cut: value.length ?? 0, value: value.value } : value.value;
    return new TextView(given, (/** @type {string} */ changed) => this.#save(value, changed));
  }

  /** @param {Value} shown @param {string} text */
  async #save(shown, text) {
    const done = await change({
      title: 'Save value',
      action: 'Save',
      words: () => replaceValue(this.key, shown.type, shown.value, text),
      done: 'Saved.',
    });
    if (done) await this.load();
    return done;
  }

  close() {
    this.#body?.close?.();
  }

  #expire = async () => {
    const left = this.#value?.ttlMs;
    const done = await change({
      title: 'Set TTL',
      action: 'Set',
      fields: [
        { name: 'amount', label: 'Expires in', type: 'number', value: left ? String(Math.ceil(left / 1000)) : '', hint: 'Leave empty to remove the TTL.' },
        { name: 'unit', label: 'Unit', choices: [['1', 'seconds'], ['60', 'minutes'], ['3600', 'hours'], ['86400', 'days']] },
      ],
      words: ({ amount, unit }) => (amount ? ['EXPIRE', this.key, validTtl(Number(amount) * Number(unit))] : ['PERSIST', this.key]),
      done: 'TTL updated.',
      noEffect: 'The key no longer exists, or has no TTL to remove.',
    });
    if (!done) return;
    const editor = this.#body instanceof TextView && this.#body.isEditing ? this.#body : null;
    await this.load();
    if (editor && this.#body instanceof TextView) this.#body = editor;
    refresh();
  };

  #rename = async () => {
    let name = '';
    const done = await change({
      title: 'Copy or rename',
      action: 'Apply',
      fields: [
        { name: 'to', label: 'New name', required: true, value: typeof this.key === 'string' ? this.key : '' },
        { name: 'how', label: 'Operation', choices: [['COPY', 'Copy'], ['RENAMENX', 'Rename']] },
      ],
      words: ({ to, how }) => {
        name = to;
        const rename = how !== 'COPY';
        return {
          description: `${rename ? 'Renames' : 'Copies'} ${toLine(this.key)} to ${toLine(to)} with its TTL, unless that name is taken.`,
          run: () => post('copy', { key: this.key, to, rename }),
        };
      },
      done: 'Key saved under the new name.',
    });
    if (!done) return;
    this.changed();
    go('keys', { key: toId(name) });
  };

  #remove = async () => {
    const done = await change({ title: 'Delete this key', action: 'Delete', danger: true, words: () => deleteKey(this.key, /** @type {Value} */ (this.#value)), done: 'Key deleted.', noEffect: 'The key no longer exists.' });
    if (!done) return;
    this.changed();
    changeAddress({ key: null });
  };

  #reload = async () => {
    const hasDraft = this.#body instanceof TextView && this.#body.isEditing;
    if (!hasDraft || await ask({ title: 'Discard your edit', action: 'Discard', danger: true, body: () => 'Refreshing replaces your input with the stored value.' })) await this.load();
  };

  #copyName = async () => {
    try {
      await navigator.clipboard.writeText(toLine(this.key));
      tell('Key name copied.');
    } catch {
      complain('The browser denied clipboard access. Select the name and copy it manually.');
    }
  };

  render() {
    const value = this.#value;
    return html`
      <header class="key-head">
        <button class="quiet icon back" aria-label="Back to the list" @click=${() => changeAddress({ key: null })}>${sign('back')}</button>
        <h2 class="mono">${toLine(this.key) || '(empty name)'}</h2>
        <button class="quiet icon" aria-label="Copy key name" title="Copy key name" @click=${this.#copyName}>${sign('copy')}</button>
        <button class="quiet icon" aria-label="Refresh" title="Refresh" @click=${this.#reload}>${sign('again')}</button>
        ${value ? html`
          <button class="quiet icon" aria-label="Download the value" title="Download" @click=${() => downloadValue(this.key, value.type)}>${sign('download')}</button>
          ${value.digest ? html`<button class="quiet icon" aria-label="Upload a value" title="Upload" @click=${async () => await replaceFromFile(this.key, value) && this.load()}>${sign('upload')}</button>` : nothing}
          <button class="quiet icon" aria-label="Copy or rename the key" title="Copy or rename" @click=${this.#rename}>${sign('twin')}</button>
          <button class="quiet icon danger" aria-label="Delete the key" title="Delete" @click=${this.#remove}>${sign('remove')}</button>` : nothing}
      </header>
      ${this.#problem ? problem(this.#problem, this.load) : nothing}
      ${value ? this.#facts(value) : nothing}
      ${value?.items ? html`<details class="groups"><summary>Properties</summary>${properties(value.value)}</details>` : nothing}
      ${this.#body?.render()}
      ${!value && !this.#problem ? loading('the value') : nothing}`;
  }

  /** @param {Value} value */
  #facts(value) {
    const left = value.ttlMs == null ? null : Math.max(0, value.ttlMs - (Date.now() - this.#askedMs));
    return html`
      <p class="facts">
        <span class="type" data-type=${typeName(value.type)}>${typeName(value.type)}</span>
        <button class="link" @click=${this.#expire}>${left === null ? 'never expires' : `expires in ${duration(left)}`}</button>
        ${value.length == null || value.type === 'string' ? nothing : html`<span>${plural(value.length, 'entry', 'entries')}</span>`}
        ${value.bytes == null ? nothing : html`<span>${size(value.bytes)}</span>`}
        ${value.encoding ? html`<span title="Internal encoding">${value.encoding}</span>` : nothing}
        ${value.slot == null ? nothing : html`<span>slot ${value.slot}</span>`}
        ${value.node ? html`<span>on ${nodeName(value.node)}</span>` : nothing}
      </p>`;
  }
}
