/** Confirmation dialog for changes. Previews the command and the back end's explanation of it. */

import { html, nothing } from '../vendor/lit-html.js';
import { command, messageOf, post } from '../data/api.js';
import { quoted } from '../data/bytes.js';
import { session, setReadOnly } from '../data/session.js';
import { ask } from './dialog.js';
import { complain, tell } from './notice.js';
import { refresh } from './refresh.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {import('../data/types.js').Explanation} Explanation */

/**
 * @typedef {object} Field  A form field.
 * @property {string} name
 * @property {string} label
 * @property {string} [value]
 * @property {string} [type]  The input type; `text` selects a text area.
 * @property {string} [hint]
 * @property {boolean} [required]
 * @property {[string, string][]} [choices]
 */

/**
 * @typedef {object} Change
 * @property {string} title
 * @property {string} action
 * @property {Field[]} [fields]
 * @property {(values: Record<string, string>) => Bytes[]} words  The command.
 * @property {string} [node]
 * @property {boolean} [danger]  The change is irreversible.
 * @property {string} [done]  The success message.
 */

export const readOnlyNote = () => (session.value?.readOnly
  ? html`<p class="note"><strong>This session is read-only.</strong> Continuing allows changes until you lock it again.</p>`
  : nothing);

/** Leaves read-only mode. Call only after the user has confirmed a dialog that shows `readOnlyNote`. */
export async function allowChanges() {
  if (session.value?.readOnly) await setReadOnly(false);
}

/**
 * Asks for confirmation, then runs the command. Returns whether it succeeded.
 *
 * @param {Change} change
 */
export async function change({ title, action, fields = [], words, node, danger, done = 'Done.' }) {
  const values = Object.fromEntries(fields.map((field) => [field.name, field.value ?? field.choices?.[0]?.[0] ?? '']));
  /** @type {{said?: Explanation, problem?: string}} */
  let explained = {};
  let timer = 0;
  let latest = 0;
  const explain = async () => {
    latest += 1;
    const asked = latest;
    try {
      const said = await post('explain', { arguments: words(values) });
      if (asked === latest) explained = { said };
    } catch (error) {
      if (asked === latest) explained = { problem: messageOf(error) };
    }
    refresh();
  };
  /** @param {string} name @param {string} value */
  const set = (name, value) => {
    values[name] = value;
    clearTimeout(timer);
    timer = window.setTimeout(explain, 250);
    refresh();
  };
  void explain();
  const agreed = await ask({
    title,
    action,
    danger,
    body: () => html`
      ${fields.map((field) => fieldOf(field, values[field.name], set))}
      <div class="preview" aria-live="polite">
        <code>${preview(() => words(values))}</code>
        ${explained.problem ? html`<p class="bad">${explained.problem}</p>` : html`<p>${explained.said?.what ?? 'Loading preview …'}</p>`}
      </div>
      ${readOnlyNote()}`,
    ready: () => Boolean(explained.said),
  });
  clearTimeout(timer);
  if (!agreed) return false;
  try {
    await allowChanges();
    await command(words(values), { node, confirm: true });
    tell(done);
    return true;
  } catch (error) {
    complain(error);
    return false;
  }
}

/**
 * Formats the command. Incomplete input may not parse yet.
 *
 * @param {() => Bytes[]} words
 */
function preview(words) {
  try {
    const given = words();
    const isAcl = given[0] === 'ACL';
    // Mask passwords.
    const line = given.map((word) => (isAcl && typeof word === 'string' && word.startsWith('>') ? '>••••' : quoted(word))).join(' ');
    return line.length > 600 ? `${line.slice(0, 600)} …` : line;
  } catch {
    return '…';
  }
}

/** @param {Field} field @param {string} value @param {(name: string, value: string) => void} set */
function fieldOf({ name, label, type = 'line', hint, choices, required = false }, value, set) {
  /** @param {Event & {currentTarget: HTMLInputElement}} event */
  const onInput = (event) => set(name, event.currentTarget.value);
  const id = `field-${name}`;
  const about = hint ? `${id}-hint` : nothing;
  let input = html`<input id=${id} aria-describedby=${about} .value=${value} ?required=${required} type=${type === 'line' ? 'text' : type} step="any" autocomplete="off" spellcheck="false" @input=${onInput}>`;
  if (type === 'text') input = html`<textarea id=${id} aria-describedby=${about} rows="8" .value=${value} spellcheck="false" @input=${onInput}></textarea>`;
  if (choices) {
    input = html`<select id=${id} aria-describedby=${about} @change=${onInput}>${choices.map(([one, text]) => html`<option value=${one} .selected=${one === value}>${text}</option>`)}</select>`;
  }
  return html`<div class="field"><label for=${id}>${label}</label>${input}${hint ? html`<small id=${about}>${hint}</small>` : nothing}</div>`;
}
