/** The application shell: navigation, login and shared layout. Each view is a lazily loaded module. */

import { html, nothing, render } from './vendor/lit-html.js';
import { database, link, read } from './data/address.js';
import { messageOf, whenLoginNeeded } from './data/api.js';
import { shardName, start, state, stop } from './data/cluster.js';
import { plural } from './data/format.js';
import { findings } from './data/health.js';
import { isLoggedIn, load, logOut, session, setReadOnly } from './data/session.js';
import { databaseChoice, loadDatabases } from './parts/database-choice.js';
import { dialog, dismiss } from './parts/dialog.js';
import { jump } from './parts/jump.js';
import { complain, notices } from './parts/notice.js';
import { drawnBy, refresh } from './parts/refresh.js';
import { sign } from './parts/signs.js';
import { loading, problem } from './parts/states.js';
import { nextTheme, theme } from './parts/theme.js';
import { HOME, groups, views } from './views/all.js';
import { logInView } from './views/login.js';

/** @typedef {{render: () => unknown, open?: (params: URLSearchParams) => void, close?: () => void}} View */

/** @type {{name: string, db: number, view: View?, problem: unknown}} */
let current = { name: '', db: 0, view: null, problem: null };
let menuOpen = false;

/** Shows the view that the URL selects. */
async function show() {
  const { view: asked, params } = read();
  const name = asked in views ? asked : HOME;
  menuOpen = false;
  if (name !== current.name || database() !== current.db) {
    current.view?.close?.();
    dismiss();
    const next = { name, db: database(), view: /** @type {View?} */ (null), problem: /** @type {unknown} */ (null) };
    current = next;
    refresh();
    try {
      next.view = await views[name].load();
    } catch (error) {
      next.problem = error;
    }
    if (current !== next) return;
    document.title = `${views[name].title} · Slotward`;
  }
  current.view?.open?.(params);
  refresh();
}

function page() {
  if (session.value?.loginNeeded) return html`${logInView(begin)}${notices()}`;
  const { title } = views[current.name] ?? views[HOME];
  return html`
    <a class="skip" href="#main" @click=${skip}>Skip to content</a>
    <header>
      <button class="quiet icon menu" aria-label="Menu" aria-expanded=${menuOpen} @click=${toggleMenu}>${sign('menu')}</button>
      <a class="name" href=${link(HOME)}><img src="icon.svg" alt="" width="20" height="20"><span>${state.cluster?.name || 'Slotward'}</span></a>
      ${health()}
      <button class="jump-button" title="Go to a view or key" @click=${jump.open}>${sign('search')}<span>Go to a view or key</span><kbd>${jump.key}</kbd></button>
      ${databaseChoice()}
      ${lock()}
      <button class="quiet icon" aria-label=${`Theme: ${theme()}. Change`} title=${`Theme: ${theme()}`} @click=${nextTheme}>${sign(theme())}</button>
      ${session.value?.user && (isLoggedIn() || session.value.user !== 'default') ? html`
        <button class="quiet user" title="Log out" @click=${leave}>${session.value.user}</button>` : nothing}
    </header>
    <nav class=${menuOpen ? 'open' : ''} aria-label="Views">
      ${groups.map(({ name, members }) => html`
        <h2>${name}</h2>
        <ul>${members.map((one) => html`
          <li><a href=${link(one)} aria-current=${one === current.name ? 'page' : nothing} @click=${closeMenu}>${sign(views[one].sign)}${views[one].title}</a></li>`)}
        </ul>`)}
    </nav>
    <main id="main" tabindex="-1" class=${`view-${current.name}`}>
      ${state.problem && state.cluster ? problem(`${state.problem} The data shown may be stale.`) : nothing}
      <h1 class=${views[current.name]?.silent ? 'unseen' : ''}>${title}</h1>
      ${content(title)}
    </main>
    ${jump.render()} ${dialog()} ${notices()}`;
}

/** @param {string} title */
function content(title) {
  if (current.problem) return problem(current.problem, () => location.reload());
  return current.view ? current.view.render() : loading(title.toLowerCase());
}

function health() {
  const { cluster } = state;
  if (!cluster) return nothing;
  const found = findings(cluster, shardName);
  const bad = found.some((one) => one.level === 'bad') || ['down', 'fail'].includes(cluster.state);
  let [text, level] = ['Healthy', 'good'];
  if (bad) [text, level] = ['Unhealthy', 'bad'];
  else if (found.length) [text, level] = [plural(found.length, 'warning'), 'warn'];
  return html`<a class=${`health dot ${level}-dot`} href=${link(HOME)}>${text}</a>`;
}

function lock() {
  const readOnly = session.value?.readOnly ?? true;
  const change = () => setReadOnly(!readOnly).catch(complain);
  return html`
    <button class=${readOnly ? 'quiet lock' : 'lock unlocked'} @click=${change}
      title=${readOnly ? 'This session is read-only. Click to allow changes' : 'Changes are allowed. Click to switch to read-only'}>
      ${sign(readOnly ? 'locked' : 'open')}<span>${readOnly ? 'Read-only' : 'Changes allowed'}</span></button>`;
}

/** @param {Event} event */
function skip(event) {
  event.preventDefault();
  document.getElementById('main')?.focus();
}

function toggleMenu() {
  menuOpen = !menuOpen;
  refresh();
}

function closeMenu() {
  menuOpen = false;
  refresh();
}

async function leave() {
  stop();
  await logOut().catch(complain);
}

async function begin() {
  try {
    await load();
    if (session.value?.loginNeeded) return;
    start();
    void loadDatabases();
    // The view may hold the previous user's data.
    current.name = '';
    await show();
  } catch (error) {
    render(problem(`The console failed to start: ${messageOf(error)}`, () => location.reload()), root);
  }
}

const root = /** @type {HTMLElement} */ (document.getElementById('app'));
root.replaceChildren();
drawnBy(() => render(page(), root));
whenLoginNeeded(() => {
  stop();
  if (session.value) session.value = { ...session.value, loginNeeded: true };
  refresh();
});
addEventListener('hashchange', () => void show());
void begin();
