/** Cluster-wide key browser: a tree on the left, the selected key on the right. */

import { html, nothing } from '../vendor/lit-html.js';
import { change, link } from '../data/address.js';
import { fromId, toId, toLine } from '../data/bytes.js';
import { count, duration, plural, size } from '../data/format.js';
import { recent } from '../data/recent.js';
import { Reading } from '../data/reading.js';
import { jump } from '../parts/jump.js';
import { refresh } from '../parts/refresh.js';
import { sign } from '../parts/signs.js';
import { empty, missing, problem, progress } from '../parts/states.js';
import { typed } from '../parts/typed.js';
import { deletePattern } from './delete.js';
import { newKey } from './new-key.js';
import { exportKeys, importKeys } from './transfer.js';
import { createFromFile } from './value-file.js';
import { ValueView } from './value.js';

/** @typedef {import('../data/tree.js').Line} Line */

const FIRST = 1000;
const MORE = 10_000;
const BEYOND = 20;

const TYPES = [['', 'All types'], ['string', 'Strings'], ['hash', 'Hashes'], ['list', 'Lists'], ['set', 'Sets'], ['zset', 'Sorted sets'],
  ['stream', 'Streams'], ['ReJSON-RL', 'JSON'], ['vectorset', 'Vector sets'], ['array', 'Arrays'], ['TSDB-TYPE', 'Time series'],
  ['MBbloom--', 'Bloom filters'], ['MBbloomCF', 'Cuckoo filters'], ['CMSk-TYPE', 'Count-min sketches'], ['TopK-TYPE', 'Top-k lists'], ['TDIS-TYPE', 't-digests']];

/** @type {Record<string, string>} */
const SHORT = { 'ReJSON-RL': 'json', 'TSDB-TYPE': 'series', vectorset: 'vector', 'MBbloom--': 'bloom', 'MBbloomCF': 'cuckoo', 'CMSk-TYPE': 'cms', 'TopK-TYPE': 'topk', 'TDIS-TYPE': 't-digest', trietype0: 'suggest' };

/** @param {string} type */
export const typeName = (type) => SHORT[type] ?? type;

/**
 * Treats text without glob characters as a substring search.
 *
 * @param {string} text
 */
export const patternOf = (text) => (text === '' || /[*?[\]\\]/.test(text) ? text : `*${text}*`);

export class Keys {
  /** @type {Reading?} */
  #reading = null;
  /** Folders toggled from their default state, which is open in search results and closed otherwise. @type {Set<string>} */
  #turned = new Set();
  #typed = '';
  #top = 0;
  #height = 900;
  /** @type {{key: string, lines: Line[]}} */
  #known = { key: '', lines: [] };
  /** @type {ValueView?} */
  #value = null;

  /** @param {URLSearchParams} params */
  open(params) {
    const wanted = {
      pattern: patternOf(params.get('pattern') ?? ''),
      type: params.get('type') ?? '',
      separator: params.get('separator') ?? ':',
      sizes: params.get('order') === 'size',
    };
    if (JSON.stringify(wanted) !== JSON.stringify(this.#reading?.wanted)) {
      this.#typed = params.get('pattern') ?? '';
      this.#read(wanted);
    }
    const key = params.get('key');
    if (this.#value?.id !== key) this.#value?.close();
    if (!key) this.#value = null;
    else if (this.#value?.id !== key) this.#value = new ValueView(key, fromId(key), () => this.#changed());
  }

  close() {
    this.#value?.close();
    this.#reading?.stop();
  }

  /** @param {import('../data/reading.js').Wanted} wanted */
  #read(wanted) {
    this.#reading?.stop();
    // Keep folders expanded when reloading after an edit.
    if (wanted !== this.#reading?.wanted) this.#turned = new Set();
    this.#reading = new Reading(wanted);
    this.#known = { key: '', lines: [] };
    this.#top = 0;
    void this.#reading.read(FIRST);
  }

  #make = () => void newKey(() => this.#changed());

  #changed() {
    if (this.#reading) this.#read(this.#reading.wanted);
  }

  #lines() {
    const reading = /** @type {Reading} */ (this.#reading);
    const key = `${reading.version} ${[...this.#turned].join('\n')}`;
    if (this.#known.key !== key) {
      this.#known = { key, lines: reading.tree.lines((path) => this.#isOpen(path), reading.wanted.sizes ? 'size' : 'name') };
    }
    return this.#known.lines;
  }

  render() {
    const reading = this.#reading;
    if (!reading) return nothing;
    return html`
      <div class=${this.#value ? 'two with-value' : 'two'}>
        <section class="pane" aria-label="Keys">
          ${this.#search(reading)}
          ${reading.problem ? problem(reading.problem, () => reading.read(FIRST)) : nothing}
          ${missing(reading.missing)}
          ${reading.tree.count || reading.running ? this.#tree(reading) : nothing}
          ${reading.done && !reading.tree.count ? this.#nothing(reading) : nothing}
          ${this.#foot(reading)}
        </section>
        <section class="pane value" aria-label="Selected key">
          ${this.#value ? this.#value.render() : empty('No key selected', `Select a key on the left to view and edit its value, or press ${jump.key} and type its name.`, this.#recent())}
        </section>
      </div>`;
  }

  /** @param {Reading} reading */
  #search({ wanted }) {
    /** @param {SubmitEvent} event */
    const submit = (event) => {
      event.preventDefault();
      change({ pattern: this.#typed }, { kept: true });
    };
    return html`
      <form class="search" role="search" @submit=${submit}>
        <input type="search" placeholder="Find keys: ann, user:*" aria-label="Find keys by substring or pattern" autocomplete="off"
          spellcheck="false" .value=${this.#typed} @input=${typed((value) => { this.#typed = value; })}
          @search=${typed((value) => { if (!value) change({ pattern: null }); })}>
        <button class="icon" aria-label="Find">${sign('search')}</button>
        <select aria-label="Type" @change=${typed((value) => change({ type: value }))}>
          ${TYPES.map(([type, name]) => html`<option value=${type} .selected=${type === wanted.type}>${name}</option>`)}
        </select>
        <select aria-label="Order" @change=${typed((value) => change({ order: value }))}>
          <option value="" .selected=${!wanted.sizes}>By name</option>
          <option value="size" .selected=${wanted.sizes}>By size</option>
        </select>
        <button type="button" class="icon" aria-label="New key" title="New key" @click=${this.#make}>${sign('add')}</button>
        <div class="file-actions">
          <button type="button" class="quiet small" @click=${() => exportKeys(wanted.pattern, wanted.type)}>${sign('download')}Export</button>
          <button type="button" class="quiet small" @click=${() => importKeys(() => this.#changed())}>${sign('upload')}Import</button>
          <button type="button" class="quiet small" @click=${() => createFromFile(() => this.#changed())}>${sign('add')}Key from file</button>
        </div>
      </form>`;
  }

  #recent() {
    const before = recent();
    return before.length ? html`
      <h3>Recently viewed</h3>
      <ul class="recent">${before.map((id) => html`<li><a class="mono one-line" href=${this.#linkTo(id)}>${toLine(fromId(id))}</a></li>`)}</ul>` : nothing;
  }

  /** @param {Reading} reading */
  #nothing({ wanted }) {
    if (!wanted.pattern && !wanted.type) {
      return empty('No keys yet', 'Write keys from your application, or create one here.', html`<button class="main" @click=${this.#make}>New key</button>`);
    }
    return empty('No matching keys', html`The pattern <code>${wanted.pattern || '*'}</code> is case-sensitive.`,
      html`<button @click=${() => change({ pattern: null, type: null })}>Show all keys</button>`);
  }

  /** @param {Reading} reading */
  #tree(reading) {
    const lines = this.#lines();
    const height = matchMedia('(max-width: 760px)').matches ? 36 : 28;
    const first = Math.max(0, Math.floor(this.#top / height) - BEYOND);
    const last = Math.min(lines.length, Math.ceil((this.#top + this.#height) / height) + BEYOND);
    const seen = lines.slice(first, last);
    void reading.describe(seen.flatMap((line) => line.key ?? []));
    return html`
      <div class="tree" role="tree" aria-label="Keys" tabindex="0" @keydown=${this.#keys}
        @scroll=${(/** @type {any} */ event) => { this.#top = event.currentTarget.scrollTop; this.#height = event.currentTarget.clientHeight; refresh(); }}>
        <div role="presentation" .style=${`height: ${lines.length * height}px; padding-top: ${first * height}px`}>
          ${seen.map((line, at) => this.#line(line, first + at, reading.wanted.sizes))}
        </div>
      </div>`;
  }

  /** @param {Line} line @param {number} index @param {boolean} sizes */
  #line(line, index, sizes) {
    const inset = `padding-left: ${8 + line.depth * 16}px`;
    if (line.folder) {
      const { folder } = line;
      const open = this.#isOpen(folder.path);
      return html`
        <button class="line" role="treeitem" tabindex="-1" data-index=${index} aria-level=${line.depth + 1} aria-expanded=${open} aria-selected="false"
          .style=${inset} @click=${() => this.#toggle(folder.path)}>
          ${sign(open ? 'unfolded' : 'folder')}<span class="one-line mono">${toLine(folder.name) || '(empty)'}${this.separator()}</span>
          <small>${this.#reading?.done ? '' : '≥ '}${sizes && folder.bytes ? size(folder.bytes) : count(folder.count)}</small>
        </button>`;
    }
    const { key } = line;
    const id = toId(key.name);
    const type = typeName(key.type ?? '');
    return html`
      <a class="line" role="treeitem" tabindex="-1" data-index=${index} aria-level=${line.depth + 1} aria-selected=${id === this.#value?.id}
        .style=${inset} href=${this.#linkTo(id)}>
        <span class="type" data-type=${type}>${type}</span><span class="one-line mono">${toLine(key.name) || '(empty name)'}</span>
        ${key.ttlMs ? html`<small title="Expires in ${duration(key.ttlMs)}">${duration(key.ttlMs)}</small>` : nothing}
        ${sizes ? html`<small>${size(key.bytes)}</small>` : nothing}
      </a>`;
  }

  /** @param {string} path */
  #isOpen(path) {
    return this.#turned.has(path) !== Boolean(this.#reading?.wanted.pattern);
  }

  separator() {
    return this.#reading?.wanted.separator ?? '';
  }

  /** @param {string} id */
  #linkTo(id) {
    const { view, ...rest } = { view: 'keys', ...Object.fromEntries(new URLSearchParams(location.hash.split(/\?(.*)/s)[1] ?? '')) };
    return link(view, { ...rest, key: id });
  }

  /** @param {string} path */
  #toggle(path) {
    this.#turned = new Set(this.#turned);
    if (!this.#turned.delete(path)) this.#turned.add(path);
    refresh();
  }

  /** Arrow key navigation, as in a file manager. */
  #keys = (/** @type {KeyboardEvent} */ event) => {
    const focused = document.activeElement instanceof HTMLElement ? document.activeElement : null;
    const index = focused?.dataset.index === undefined ? -1 : Number(focused.dataset.index);
    const line = this.#lines()[index];
    const isOpen = line?.folder && this.#isOpen(line.folder.path);
    let next = index;
    if (event.key === 'ArrowDown') next = index + 1;
    else if (event.key === 'ArrowUp') next = Math.max(0, index - 1);
    else if (event.key === 'ArrowRight' && line?.folder && !isOpen) this.#toggle(line.folder.path);
    else if (event.key === 'ArrowLeft' && line?.folder && isOpen) this.#toggle(line.folder.path);
    else return;
    event.preventDefault();
    const tree = /** @type {HTMLElement} */ (event.currentTarget);
    const target = tree.querySelector(`[data-index="${next}"]`);
    if (target instanceof HTMLElement) target.focus();
  };

  /** @param {Reading} reading */
  #foot(reading) {
    const { tree, total, scanned, done, running, wanted } = reading;
    const found = plural(tree.count, 'key');
    const footOf = () => {
      if (done) return `${found} in total`;
      return wanted.pattern || wanted.type ? `${found} so far` : `${found} of ${count(total)}`;
    };
    return html`
      ${done || !tree.count ? nothing : html`<p class="sample">This is a sample: counts, sizes and order cover only the keys loaded so far.</p>`}
      <footer class="foot">
        ${running ? html`${progress('Scanned', scanned, total)}<button class="small" @click=${() => reading.stop()}>Stop</button>` : html`
          <span class="muted">${footOf()}</span>
          ${done || reading.full ? nothing : html`<button class="small" @click=${() => reading.read(MORE)}>Load more</button>`}`}
        ${wanted.pattern && !running ? html`<button class="small danger" @click=${() => deletePattern(wanted.pattern, wanted.type, () => this.#changed())}>Delete all that match</button>` : nothing}
      </footer>`;
  }
}
