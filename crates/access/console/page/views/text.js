/** Viewer and editor for a single value, shown decoded, raw or as hex. */

import { html, nothing } from '../vendor/lit-html.js';
import { toArray } from '../data/bytes.js';
import { decode, hex } from '../data/decode.js';
import { size } from '../data/format.js';
import { compactJson } from '../data/json-text.js';
import { restoreLineEndings } from '../data/line-endings.js';
import { complain } from '../parts/notice.js';
import { refresh } from '../parts/refresh.js';
import { typed } from '../parts/typed.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */

/** Maximum number of characters shown. Longer text is slow to lay out. */
const SHOWN_MAX = 200_000;

export class TextView {
  /** @type {import('../data/decode.js').Decoded?} */
  #decoded = null;
  /** @type {'decoded' | 'raw' | 'hex'} */
  #how = 'decoded';
  /** @type {string?} */
  #draft = null;
  /** Whether the draft is the pretty-printed form of compact JSON. */
  #isReformatted = false;
  /** The full size if the value was truncated, otherwise 0. */
  #cutBytes = 0;

  /** @param {Bytes | {cut: number, value: Bytes}} given @param {((text: string) => Promise<boolean>)?} save */
  constructor(given, save) {
    const cut = typeof given === 'object' && 'cut' in given ? given : null;
    this.bytes = /** @type {Bytes} */ (cut ? cut.value : given);
    this.#cutBytes = cut?.cut ?? 0;
    this.save = cut ? null : save;
    void decode(this.bytes).then((decoded) => {
      this.#decoded = decoded;
      refresh();
    });
  }

  get isEditing() {
    return this.#draft !== null;
  }

  render() {
    const decoded = this.#decoded;
    if (!decoded) return nothing;
    if (this.#draft !== null) return this.#editor(this.#draft);
    /** @type {['decoded' | 'raw' | 'hex', string][]} */
    const ways = [['decoded', decoded.format], ['hex', 'Hex']];
    if (typeof this.bytes === 'string' && decoded.text !== this.bytes) ways.splice(1, 0, ['raw', 'Raw']);
    const text = this.#text(decoded);
    return html`
      <div class="bar-of-tools">
        <div class="choice" role="group" aria-label="Format">
          ${(decoded.format === 'Hex' ? ways.slice(0, 1) : ways).map(([how, name]) => html`<button aria-pressed=${how === this.#how} @click=${() => { this.#how = how; refresh(); }}>${name}</button>`)}
        </div>
        ${this.save && typeof this.bytes === 'string' ? html`<button @click=${() => this.#edit(decoded)}>Edit</button>` : nothing}
        ${this.#cutBytes ? html`<span class="muted">Truncated; full size ${size(this.#cutBytes)}</span>` : nothing}
      </div>
      <pre class="text" tabindex="0">${text.slice(0, SHOWN_MAX)}${text.length > SHOWN_MAX ? html`<em> … truncated</em>` : nothing}</pre>`;
  }

  /** @param {import('../data/decode.js').Decoded} decoded */
  #text(decoded) {
    if (this.#how === 'hex') return hex(toArray(this.bytes));
    return this.#how === 'raw' ? String(this.bytes) : decoded.text;
  }

  /** @param {import('../data/decode.js').Decoded} decoded */
  #edit(decoded) {
    const stored = String(this.bytes);
    // Other JSON is edited as stored, because its whitespace could not be restored.
    this.#isReformatted = this.#how === 'decoded' && decoded.editable && compactJson(decoded.text) === stored;
    this.#draft = this.#isReformatted ? decoded.text : stored;
    refresh();
  }

  /** @param {string} draft */
  #editor(draft) {
    const put = () => { this.#draft = null; refresh(); };
    const save = async () => {
      const edited = this.#draft ?? draft;
      const text = this.#isReformatted ? compactJson(edited) ?? edited : restoreLineEndings(String(this.bytes), edited);
      // Invalid JSON cannot be compacted, so it would keep the editor's indentation.
      if (this.#isReformatted && text.includes('\n')) complain(new Error('This is not valid JSON. To save it anyway, edit the raw text.'));
      else if (await this.save?.(text)) put();
    };
    return html`
      <textarea class="text" aria-label="Value" spellcheck="false" .value=${draft} @input=${typed((value) => { this.#draft = value; })}></textarea>
      <p class="buttons"><button @click=${put}>Cancel</button><button class="main" @click=${save}>Save …</button></p>`;
  }
}
