/** ACL users and their permissions. */

import { html, nothing } from '../vendor/lit-html.js';
import { get } from '../data/api.js';
import { quoted, toArguments } from '../data/bytes.js';
import { session } from '../data/session.js';
import { Asked } from '../parts/asked.js';
import { change } from '../parts/change.js';
import { sign } from '../parts/signs.js';

/** @typedef {{line: string, name: string, on: boolean, open: boolean, rules: string[]}} User */

/**
 * A line of ACL LIST: `user NAME on #hash ~keys &channels +commands`.
 *
 * @param {string} line
 * @returns {User}
 */
function userOf(line) {
  const [, name, ...words] = line.split(' ');
  return {
    line,
    name,
    on: words.includes('on'),
    open: words.includes('nopass'),
    // Omit flags and password hashes.
    rules: words.filter((word) => !['on', 'off', 'nopass', 'sanitize-payload'].includes(word) && !word.startsWith('#')),
  };
}

/** Rules that reset channel and command permissions. */
const BEGINNING = ['resetchannels', '-@all'];

/** @returns {Promise<User[]>} */
const fetchUsers = async () => (await get('users')).entries.map(userOf);

/** @param {User} user */
const rulesText = (user) => user.rules.filter((rule) => !BEGINNING.includes(rule)).map((rule) => (/\s/.test(rule) ? quoted(rule) : rule)).join(' ');

/**
 * Returns the ACL SETUSER arguments for the form fields that differ from `user`.
 *
 * @param {User | undefined} user
 * @param {Record<string, string>} values
 */
function changesOf(user, { status, password, rules }) {
  const flags = [...((status === 'on') === user?.on ? [] : [status]), ...(password ? [`>${password}`] : [])];
  if (!user) return [...flags, ...toArguments(rules)];
  if (rules === rulesText(user)) return flags;
  const hasSelectors = user.rules.some((rule) => rule.startsWith('('));
  return [...flags, 'resetkeys', ...BEGINNING, ...(hasSelectors ? ['clearselectors'] : []), ...toArguments(rules)];
}

/**
 * Throws unless the user is still as shown. Users cannot be watched, so this is not atomic with the change.
 *
 * @param {string} name
 * @param {User} [shown]  Absent for a new user.
 */
async function checkUnchanged(name, shown) {
  if (shown?.line.includes('\ufffd')) throw new Error('Nothing was changed. The name or a rule is not UTF-8: use ACL SETUSER on the command line.');
  const current = (await fetchUsers()).find((user) => user.name === name);
  if (current?.line === shown?.line) return;
  if (!current) throw new Error('Nothing was changed. The user no longer exists.');
  throw new Error(`Nothing was changed. ${shown ? `Another client has changed the user to: ${current.line}` : 'A user with this name already exists.'}`);
}

export class Users {
  /** @type {Asked<User[]>} */
  #users = new Asked('users', fetchUsers);

  open() {
    void this.#users.again();
  }

  /** @param {User} [user] */
  async #set(user) {
    const done = await change({
      title: user ? `Change ${user.name}` : 'New user',
      action: user ? 'Save' : 'Create',
      fields: [
        ...(user ? [] : [{ name: 'name', label: 'Name', required: true }]),
        { name: 'status', label: 'Status', value: user?.on === false ? 'off' : 'on', choices: [['on', 'Enabled'], ['off', 'Disabled']] },
        { name: 'password', label: 'Password', type: 'password', hint: user ? 'Adds a password; existing passwords remain valid. Leave empty for no change.' : 'Applications log in with it.' },
        { name: 'rules', label: 'Rules', value: user ? rulesText(user) : '~* &* +@all -@dangerous', hint: 'Keys as ~app:*, channels as &news, commands as +@read or -flushall.' },
      ],
      words: (values) => ['ACL', 'SETUSER', user?.name ?? values.name, ...changesOf(user, values)],
      check: (values) => checkUnchanged(user?.name ?? values.name, user),
      failed: () => this.#users.again(),
      done: 'User saved.',
    });
    if (done) await this.#users.again();
  }

  /** @param {User} user */
  async #remove({ name }) {
    const done = await change({ title: `Delete ${name}`, action: 'Delete', danger: true, words: () => ['ACL', 'DELUSER', name], done: 'User deleted.', noEffect: 'The user no longer exists.' });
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
              <button class="small" @click=${() => this.#set(user)}>Change</button>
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
