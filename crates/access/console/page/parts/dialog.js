/** Modal dialogs, one at a time. */

import { html, nothing } from '../vendor/lit-html.js';
import { refresh } from './refresh.js';

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {() => unknown} body
 * @property {string} [action]  Label of the confirm button. If absent, only "Close" is shown.
 * @property {boolean} [danger]
 * @property {() => boolean} [ready]
 * @property {boolean} [wide]
 */

/** Held by reference, because the content may change while the dialog is open. @type {{question: Question, answer: (yes: boolean) => void}?} */
let asked = null;

/**
 * @param {Question} question
 * @returns {Promise<boolean>}
 */
export function ask(question) {
  asked?.answer(false);
  return new Promise((resolve) => {
    asked = { question, answer: resolve };
    refresh();
    requestAnimationFrame(() => requestAnimationFrame(open));
  });
}

function open() {
  const dialog = document.querySelector('dialog.question');
  if (!(dialog instanceof HTMLDialogElement) || dialog.open) return;
  dialog.showModal();
  // Focus Cancel for dangerous actions, so that a stray Enter does not confirm them.
  const first = dialog.querySelector(asked?.question.danger ? '.buttons button' : 'input, textarea, select, button.main');
  if (first instanceof HTMLElement) first.focus();
  if (first instanceof HTMLInputElement) first.select();
}

/** @param {boolean} yes */
function end(yes) {
  const was = asked;
  asked = null;
  was?.answer(yes);
  refresh();
}

/** Cancels the open dialog when the view changes. */
export const dismiss = () => end(false);

/** @param {SubmitEvent} event */
function submit(event) {
  event.preventDefault();
  if (asked?.question.action && (asked.question.ready?.() ?? true)) end(true);
}

/** @param {KeyboardEvent} event */
function keys(event) {
  // Ctrl+Enter submits, because Enter inserts a line break in a text area.
  if (event.key === 'Enter' && (event.ctrlKey || event.metaKey) && event.currentTarget instanceof HTMLFormElement) {
    event.currentTarget.requestSubmit();
  }
}

export function dialog() {
  if (!asked) return nothing;
  const { title, body, action, danger, ready, wide } = asked.question;
  return html`
    <dialog class=${wide ? 'question wide' : 'question'} aria-labelledby="question" @close=${() => end(false)}>
      <form method="dialog" @submit=${submit} @keydown=${keys}>
        <h2 id="question">${title}</h2>
        <div class="question-body">${body()}</div>
        <p class="buttons">
          <button type="button" @click=${() => end(false)}>${action ? 'Cancel' : 'Close'}</button>
          ${action ? html`
            <button class=${danger ? 'main danger' : 'main'} ?disabled=${ready ? !ready() : false}>${action}</button>` : nothing}
        </p>
      </form>
    </dialog>`;
}
