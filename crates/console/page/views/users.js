/** ACL users and their permissions. */

import { html, nothing } from '../vendor/lit-html.js';
import { get } from '../data/api.js';
import { toArguments } from '../data/bytes.js';
import { session } from '../data/session.js';
import { Asked } from '../parts/asked.js';
import { change } from '../parts/change.js';
import { sign } from '../parts/signs.js';

/** @typedef {{name: string, on: boolean, open: boolean, rules: string[]}} User */

/**
 * A line of ACL LIST: `user NAME on #hash ~keys &channels +commands`.
 *
 * @param {string} line
 * @returns {User}
 */
function userOf(line) {
  const [, name, ...words] = line.split(' ');
  return {
    name,
    on: words.includes('on'),
    open: words.includes('nopass'),
    // Omit flags and password hashes.
    rules: words.filter((word) => !['on', 'off', 'nopass', 'sanitize-payload'].includes(word) && !word.startsWith('#')),
  };
}

/** Rules that reset channel and command permissions. */
const BEGINNING = ['resetchannels', '-@all'];

export class Users {
  /** @type {Asked<User[]>} */
  #users = new Asked('users', async () => (await get('users')).entries.map(userOf));

  open() {
    void this.#users.again();
  }

  /** @param {User} [user] */
  async #set(user) {
    const done = await change({
      title: user ? `Edit ${user.name}` : 'New user',
      action: user ? 'Save' : 'Create',
      fields: [
        ...(user ? [] : [{ name: 'name', label: 'Name', required: true }]),
        { name: 'password', label: 'Password', type: 'password', hint: user ? 'Adds a password; existing passwords remain valid. Leave empty for no change.' : 'Applications log in with it.' },
        { name: 'rules', label: 'Rules', value: user ? user.rules.filter((rule) => !BEGINNING.includes(rule)).join(' ') : '~* &* +@all -@dangerous', hint: 'Keys as ~app:*, channels as &news, commands as +@read or -flushall.' },
      ],
      words: ({ name, password, rules }) => ['ACL', 'SETUSER', user?.name ?? name, 'on', ...(user ? ['resetkeys', ...BEGINNING] : []), ...(password ? [`>${password}`] : []), ...toArguments(rules)],
      done: 'User saved.',
    });
    if (done) await this.#users.again();
  }

  /** @param {User} user */
  async #remove({ name }) {
    const done = await change({ title: `Delete ${name}`, action: 'Delete', danger: true, words: () => ['ACL', 'DELUSER', name], done: 'User deleted.' });
    if (done) await this.#users.again();
  }

  render() {
    return html`
      <div class="bar-of-tools"><button @click=${() => this.#set()}>${sign('add')}New user</button>
        <span class="muted">Logged in as ${session.value?.user ?? 'default'}.</span></div>
      ${this.#users.render((users) => html`
        <ul class="users">${users.map((user) => html`
          <li class="card">
            <header><h2 class="mono">${user.name}</h2>
              ${user.on ? nothing : html`<span class="tag">disabled</span>`}
              ${user.open && user.on ? html`<span class="tag warn-tag">no password</span>` : nothing}
              <span class="space"></span>
              <button class="small" @click=${() => this.#set(user)}>Edit</button>
              ${user.name === 'default' ? nothing : html`<button class="small danger" @click=${() => this.#remove(user)}>Delete</button>`}
            </header>
            <p class="rules">${user.rules.map((rule) => html`<code class=${kindOf(rule)}>${rule}</code>`)}</p>
          </li>`)}</ul>
        <p class="muted small-text"><code class="keys">~</code> keys, <code class="channels">&amp;</code> channels, <code class="allowed">+</code> allowed and <code class="denied">−</code> denied commands</p>`)}`;
  }
}

/** @param {string} rule */
function kindOf(rule) {
  if (/^[~%]|^allkeys/.test(rule)) return 'keys';
  if (/^&|channels$/.test(rule)) return 'channels';
  return rule.startsWith('-') ? 'denied' : 'allowed';
}
