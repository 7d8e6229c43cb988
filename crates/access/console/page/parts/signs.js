/** Outline icons on a 16 by 16 grid. */

import { html } from '../vendor/lit-html.js';

const shapes = {
  topology: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M8 5.5v2.2M8 7.7H3.7v2.2M8 7.7h4.3v2.2"/><rect x="5.8" y="1.5" width="4.4" height="4" rx="1"/><rect x="1.5" y="10" width="4.4" height="4" rx="1"/><rect x="10.1" y="10" width="4.4" height="4" rx="1"/></svg>`,
  live: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M1.5 9h2.6l2-5.5 3.4 9 2-5h3"/></svg>`,
  timeline: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><circle cx="8" cy="8" r="6.2"/><path d="M8 4.6V8l2.4 1.6"/></svg>`,
  slots: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><rect x="2" y="2" width="12" height="12" rx="1.5"/><path d="M2 6h12M2 10h12M6 2v12M10 2v12"/></svg>`,
  regions: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><circle cx="8" cy="8" r="6.2"/><path d="M1.8 8h12.4M8 1.8c-3.4 3.4-3.4 9 0 12.4 3.4-3.4 3.4-9 0-12.4"/></svg>`,
  keys: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><circle cx="5" cy="8" r="3"/><path d="M8 8h6.5M12 8v2.6M14.3 8v2"/></svg>`,
  commands: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="m2.5 4.5 3.4 3.4-3.4 3.4M8 12h5.5"/></svg>`,
  memory: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M2.5 13.5v-5M6.2 13.5v-11M9.9 13.5V6M13.6 13.5v-3"/></svg>`,
  hot: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M8 1.8c.4 2.6 4 4 4 7.6a4 4 0 0 1-8 0c0-1.6.7-2.7 1.6-3.6.3 1.2.9 1.7 1.6 1.9C6.9 5.5 7 3.3 8 1.8z"/></svg>`,
  slow: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M4.5 1.8h7M4.5 14.2h7M5.3 1.8c0 3.6 5.4 4 5.4 6.2s-5.4 2.6-5.4 6.2M10.7 1.8c0 3.6-5.4 4-5.4 6.2s5.4 2.6 5.4 6.2"/></svg>`,
  profiler: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M2.5 4h11M2.5 8h7M2.5 12h4.5"/><circle cx="12" cy="11" r="2.2"/><path d="m13.6 12.6 1.4 1.4"/></svg>`,
  clients: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><rect x="1.8" y="2.5" width="12.4" height="8.5" rx="1.2"/><path d="M5.5 13.8h5M8 11v2.8"/></svg>`,
  users: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><circle cx="8" cy="5.2" r="2.7"/><path d="M2.8 14c.4-3 2.5-4.4 5.2-4.4s4.8 1.4 5.2 4.4"/></svg>`,
  settings: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M2 4.5h6.5M12 4.5h2M2 11.5h2M7.5 11.5H14"/><circle cx="10.2" cy="4.5" r="1.7"/><circle cx="5.7" cy="11.5" r="1.7"/></svg>`,
  messages: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M5 11a4.2 4.2 0 0 1 0-6M11 5a4.2 4.2 0 0 1 0 6M2.9 13a7 7 0 0 1 0-10M13.1 3a7 7 0 0 1 0 10"/><circle cx="8" cy="8" r="1.2"/></svg>`,
  menu: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M2 4h12M2 8h12M2 12h12"/></svg>`,
  locked: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><rect x="3" y="7" width="10" height="7" rx="1.5"/><path d="M5.3 7V4.7a2.7 2.7 0 0 1 5.4 0V7"/></svg>`,
  open: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="m10.5 2.5 3 3L5.5 13.5l-3.7.7.7-3.7z"/></svg>`,
  light: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><circle cx="8" cy="8" r="2.8"/><path d="M8 1.5v1.3M8 13.2v1.3M1.5 8h1.3M13.2 8h1.3M3.4 3.4l.9.9M11.7 11.7l.9.9M12.6 3.4l-.9.9M4.3 11.7l-.9.9"/></svg>`,
  dark: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M13.5 9.8A6 6 0 0 1 6.2 2.5a6 6 0 1 0 7.3 7.3z"/></svg>`,
  auto: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><circle cx="8" cy="8" r="6"/><path d="M8 2v12M8 4.5h3.8M8 8h6M8 11.5h3.8"/></svg>`,
  search: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><circle cx="7" cy="7" r="4.5"/><path d="m10.5 10.5 3.5 3.5"/></svg>`,
  folder: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="m6 4 4 4-4 4"/></svg>`,
  unfolded: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="m4 6 4 4 4-4"/></svg>`,
  close: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="m4 4 8 8M12 4l-8 8"/></svg>`,
  again: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M13.5 8a5.5 5.5 0 1 1-1.7-4M13.5 1.8V4.5h-2.7"/></svg>`,
  add: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M8 3v10M3 8h10"/></svg>`,
  remove: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M2.5 4.5h11M6 4.5V2.5h4v2M4 4.5l.7 9h6.6l.7-9"/></svg>`,
  copy: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><rect x="5.5" y="5.5" width="8" height="8" rx="1.2"/><path d="M3.5 10.5h-1v-8h8v1"/></svg>`,
  twin: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><rect x="5.5" y="5.5" width="8" height="8" rx="1.2"/><path d="M3.5 10.5h-1v-8h8v1M9.5 7.7v3.6M7.7 9.5h3.6"/></svg>`,
  download: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M8 2v8M4.8 7 8 10.2 11.2 7M2.5 13.5h11"/></svg>`,
  upload: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M8 10.5v-8M4.8 5.5 8 2.3l3.2 3.2M2.5 13.5h11"/></svg>`,
  latency: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M3 13a6.2 6.2 0 1 1 10 0M8 9.5l3-3.5"/></svg>`,
  largest: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M2.5 4h11M2.5 8h7M2.5 12h3"/></svg>`,
  back: html`<svg class="sign" viewBox="0 0 16 16" aria-hidden="true"><path d="M10 3 5 8l5 5"/></svg>`,
};

/** @param {keyof typeof shapes} name */
export const sign = (name) => shapes[name];
