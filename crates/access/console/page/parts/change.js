/** Confirmation dialog for changes. Previews the command and the back end's explanation of it. */

import { html, nothing } from '../vendor/lit-html.js';
import { database } from '../data/address.js';
import { command, messageOf, post } from '../data/api.js';
import { quoted } from '../data/bytes.js';
import { applyEdit } from '../data/edits.js';
import { restoreLineEndings } from '../data/line-endings.js';
import { session, setReadOnly } from '../data/session.js';
import { ask } from './dialog.js';
import { complain, tell } from './notice.js';
import { refresh } from './refresh.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */
/** @typedef {import('../data/edits.js').Edit} Edit */
/** @typedef {import('../data/types.js').Explanation} Explanation */
/** @typedef {{description: string, run: () => Promise<unknown>}} Operation  A change with an endpoint of its own. */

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
 * @property {(values: Record<string, string>) => Bytes[] | Edit | Operation} words  What to run. Throws on invalid input.
 * @property {(values: Record<string, string>) => Promise<void>} [check]  Runs just before the command, and throws to prevent it.
 * @property {string} [node]
 * @property {boolean} [danger]  The change is irreversible.
 * @property {string} [done]  The success message.
 * @property {string} [noEffect]  The error message for a reply that reports no change.
 * @property {() => unknown} [failed]  Called after a failed attempt.
 */

export const readOnlyNote = () => (session.value?.readOnly
  ? html`<p class="note"><strong>This session is read-only.</strong> Continuing allows changes until you lock it again.</p>`
  : nothing);

/** Leaves read-only mode. Call only after the user has confirmed a dialog that shows `readOnlyNote`. */
export async function allowChanges() {
  if (session.value?.readOnly) await setReadOnly(false);
}

/**
 * Asks for confirmation, then runs the command. Returns whether it succeeded. After an error, a form
 * reopens with its input.
 *
 * @param {Change} request
 */
export async function change(request) {
  const { fields = [], done = 'Done.', failed } = request;
  const values = Object.fromEntries(fields.map((field) => [field.name, field.value ?? field.choices?.[0]?.[0] ?? '']));
  const chosenDatabase = database();
  let failure = '';
  while (await confirmChange(request, values, failure)) {
    try {
      await execute(request, values);
      tell(done);
      return true;
    } catch (error) {
      failed?.();
      failure = messageOf(error);
      // The form would now apply to another database.
      if (fields.length && database() === chosenDatabase) continue;
      complain(error);
      break;
    }
  }
  return false;
}

/** @param {Change} request @param {Record<string, string>} values */
async function execute({ words, check, node, noEffect }, values) {
  const planned = words(values);
  await allowChanges();
  await check?.(values);
  if ('run' in planned) {
    await planned.run();
    return;
  }
  const reply = Array.isArray(planned) ? await command(planned, { node, confirm: true }) : await applyEdit(planned);
  // Commands on hash fields return one status per field.
  const status = Array.isArray(reply) ? reply[0] : reply;
  if (noEffect && typeof status === 'number' && status <= 0) throw new Error(`Nothing was changed. ${noEffect}`);
}

/** @param {Bytes[] | Edit | Operation} planned */
function commandsOf(planned) {
  if ('run' in planned) return [];
  return Array.isArray(planned) ? [planned] : planned.commands;
}

/**
 * Shows the dialog, and stores its input in `values`.
 *
 * @param {Change} request
 * @param {Record<string, string>} values
 * @param {string} failure  The error of the previous attempt.
 */
async function confirmChange({ title, action, fields = [], words, danger }, values, failure) {
  /** @type {{said?: Explanation, problem?: string}} */
  let explained = {};
  let timer = 0;
  let latest = 0;
  const explain = async () => {
    latest += 1;
    const asked = latest;
    try {
      const planned = words(values);
      const said = 'run' in planned ? { what: planned.description } : await post('explain', { arguments: commandsOf(planned)[0] });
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
      ${failure ? html`<p class="bad" role="alert">${failure}</p>` : nothing}
      ${fields.map((field) => fieldOf(field, values[field.name], set))}
      <div class="preview" aria-live="polite">
        <code>${preview(() => commandsOf(words(values)))}</code>
        ${explained.problem ? html`<p class="bad">${explained.problem}</p>` : html`<p>${explained.said?.what ?? 'Loading preview …'}</p>`}
      </div>
      ${readOnlyNote()}`,
    ready: () => Boolean(explained.said),
  });
  clearTimeout(timer);
  return agreed;
}

/**
 * Formats the commands. Incomplete input may not parse yet.
 *
 * @param {() => Bytes[][]} commands
 */
function preview(commands) {
  try {
    return commands().map((words) => {
      const isAcl = words[0] === 'ACL';
      // Mask passwords.
      const line = words.map((word) => (isAcl && typeof word === 'string' && word.startsWith('>') ? '>••••' : quoted(word))).join(' ');
      return line.length > 600 ? `${line.slice(0, 600)} …` : line;
    }).join('; ');
  } catch {
    return '…';
  }
}

/** @param {Field} field @param {string} stored @param {(name: string, value: string) => void} set */
function fieldOf({ name, label, type = 'line', hint, choices, required = false, value: initial = '' }, stored, set) {
  /** @param {Event & {currentTarget: HTMLInputElement}} event */
  const onInput = (event) => set(name, restoreLineEndings(initial, event.currentTarget.value));
  const value = stored.replace(/\r\n?/g, '\n');
  const id = `field-${name}`;
  const about = hint ? `${id}-hint` : nothing;
  let input = html`<input id=${id} aria-describedby=${about} .value=${value} ?required=${required} type=${type === 'line' ? 'text' : type} step="any" autocomplete="off" spellcheck="false" @input=${onInput}>`;
  // A single-line input drops line breaks.
  if (type === 'text' || /[\r\n]/.test(initial)) input = html`<textarea id=${id} aria-describedby=${about} rows="8" .value=${value} spellcheck="false" @input=${onInput}></textarea>`;
  if (choices) {
    input = html`<select id=${id} aria-describedby=${about} @change=${onInput}>${choices.map(([one, text]) => html`<option value=${one} .selected=${one === value}>${text}</option>`)}</select>`;
  }
  return html`<div class="field"><label for=${id}>${label}</label>${input}${hint ? html`<small id=${about}>${hint}</small>` : nothing}</div>`;
}
