/** Memory usage by key prefix, with drill-down. */

import { html, nothing } from '../vendor/lit-html.js';
import { link } from '../data/address.js';
import { get } from '../data/api.js';
import { toId, toLine } from '../data/bytes.js';
import { count, plural, size } from '../data/format.js';
import { refresh } from '../parts/refresh.js';
import { sign } from '../parts/signs.js';
import { bar, empty, loading, problem, progress, unreadable } from '../parts/states.js';
import { Table } from '../parts/table.js';

/** @typedef {{prefix: string, keys: number, bytes: number, sampled?: boolean}} Group */
/** @typedef {{groups: Group[], scanned: number, total: number, cursor?: string?, leftOut?: number, unreadable: number}} Answer */

/** Adds the next part of a scan. @param {Answer?} sum @param {Answer} part @returns {Answer} */
function merge(sum, part) {
  const groups = new Map(sum?.groups.map((group) => [group.prefix, group]));
  for (const group of part.groups) {
    const prefix = typeof group.prefix === 'string' ? group.prefix : toLine(group.prefix);
    const { keys = 0, bytes = 0 } = groups.get(prefix) ?? {};
    groups.set(prefix, { ...group, prefix, keys: keys + group.keys, bytes: bytes + group.bytes });
  }
  return {
    ...part,
    groups: [...groups.values()].toSorted((left, right) => right.bytes - left.bytes),
    scanned: Math.min(part.total, (sum?.scanned ?? 0) + part.scanned),
    unreadable: (sum?.unreadable ?? 0) + part.unreadable,
    leftOut: Math.max(sum?.leftOut ?? 0, part.leftOut ?? 0),
  };
}

export class Memory {
  #prefix = '';
  /** @type {Answer?} */
  #answer = null;
  /** @type {unknown} */
  #problem = null;
  #stop = new AbortController();
  #all = 1;

  /** @type {Table<Group>} */
  #table = new Table('Memory by prefix', [
    { title: 'Prefix', cell: ({ prefix }) => this.#name(prefix), by: ({ prefix }) => prefix, wide: true },
    { title: 'Memory', cell: ({ bytes }) => html`<span class="measure">${bar(bytes / this.#all)}<span>${size(bytes)}</span></span>`, by: ({ bytes }) => bytes, number: true },
    { title: 'Share', cell: ({ bytes }) => `${((bytes * 100) / this.#all).toFixed(1)} %`, by: ({ bytes }) => bytes, number: true, spare: true },
    { title: 'Keys', cell: ({ keys }) => count(keys), by: ({ keys }) => keys, number: true },
    { title: 'Average', cell: ({ bytes, keys }) => size(bytes / keys), by: ({ bytes, keys }) => bytes / keys, number: true, spare: true },
  ]);

  /** @param {string} prefix */
  #name(prefix) {
    if (prefix === this.#prefix) return html`<span class="muted">${prefix ? `keys directly under ${prefix}` : 'keys without a prefix'}</span>`;
    return prefix.endsWith(':')
      ? html`<a class="mono" href=${link('memory', { prefix })}>${prefix}</a>`
      : html`<a class="mono" href=${link('keys', { key: toId(prefix) })}>${prefix || '(empty name)'}</a>`;
  }

  /** @param {URLSearchParams} params */
  open(params) {
    const prefix = params.get('prefix') ?? '';
    if (prefix === this.#prefix && this.#answer) return;
    this.#prefix = prefix;
    void this.#measure();
  }

  close() {
    this.#stop.abort();
  }

  #measure = async () => {
    this.#stop.abort();
    this.#stop = new AbortController();
    const { signal } = this.#stop;
    this.#answer = null;
    this.#problem = null;
    refresh();
    try {
      let cursor;
      do {
        /** @type {Answer} */
        const answer = await get('memory', { prefix: this.#prefix, separator: ':', cursor }, signal);
        this.#answer = merge(this.#answer, answer);
        ({ cursor } = answer);
        refresh();
      } while (cursor && !signal.aborted);
    } catch (error) {
      if (!signal.aborted) this.#problem = error;
    }
    refresh();
  };

  render() {
    if (this.#problem) return problem(this.#problem, this.#measure);
    const answer = this.#answer;
    if (!answer) return loading('sizes');
    this.#all = Math.max(1, answer.groups.reduce((sum, { bytes }) => sum + bytes, 0));
    const parts = this.#prefix.split(':').filter(Boolean);
    return html`
      <div class="bar-of-tools">
        <nav class="crumbs" aria-label="Prefix">
          <a href=${link('memory')}>All keys</a>
          ${parts.map((part, at) => html` › <a class="mono" href=${link('memory', { prefix: `${parts.slice(0, at + 1).join(':')}:` })}>${part}:</a>`)}
        </nav>
        <span class="muted">${size(this.#all)} ${answer.groups.some((group) => group.sampled) ? '(estimated) ' : ''}in ${plural(answer.groups.reduce((sum, { keys }) => sum + keys, 0), 'key')}</span>
        ${this.#prefix ? html`<a class="button" href=${link('keys', { pattern: `${this.#prefix}*` })}>Show these keys</a>` : nothing}
        <button @click=${this.#measure}>${sign('again')}Refresh</button>
      </div>
      ${unreadable(answer.unreadable)}
      ${answer.cursor ? progress('Scanned', answer.scanned, answer.total) : nothing}
      ${answer.leftOut ? html`<p class="muted">${plural(answer.leftOut, 'smaller prefix', 'smaller prefixes')} not shown.</p>` : nothing}
      ${answer.groups.length ? html`<section class="card fill">${this.#table.render(answer.groups)}</section>`
        : empty('No keys', 'Memory usage by prefix appears here once there are keys.')}`;
  }
}
