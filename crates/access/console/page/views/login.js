/** Login form for ACL users. */

import { html, nothing } from '../vendor/lit-html.js';
import { messageOf } from '../data/api.js';
import { logIn } from '../data/session.js';
import { refresh } from '../parts/refresh.js';

let failed = '';
let busy = false;

/** @param {() => Promise<void>} done */
export function logInView(done) {
  /** @param {SubmitEvent} event */
  const submit = async (event) => {
    event.preventDefault();
    const form = /** @type {HTMLFormElement} */ (event.currentTarget);
    const given = new FormData(form);
    busy = true;
    refresh();
    try {
      await logIn(String(given.get('user')), String(given.get('password')));
      failed = '';
      busy = false;
      await done();
    } catch (error) {
      const said = messageOf(error);
      failed = said.includes('WRONGPASS') ? 'Invalid username or password, or the user is disabled.' : said;
      busy = false;
      refresh();
    }
  };
  return html`
    <main class="login">
      <form @submit=${submit}>
        <h1><img src="icon.svg" alt="" width="28" height="28"> Slotward</h1>
        <p class="muted">Log in as an ACL user of the cluster. The console uses that user's permissions.</p>
        <label class="field"><span>User</span><input name="user" value="default" autocomplete="username" required></label>
        <label class="field"><span>Password</span><input name="password" type="password" autocomplete="current-password" autofocus></label>
        ${failed ? html`<p class="bad" role="alert">${failed}</p>` : nothing}
        <button class="main" ?disabled=${busy}>Log in</button>
      </form>
    </main>`;
}
