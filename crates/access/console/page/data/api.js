/** Requests to the back end. All URLs are relative, so the page works under any path prefix. */

import { database } from './address.js';

/** The endpoints that work on the selected database. */
const DATA_PATHS = /^(command|explain|edit|keys?|key-facts|copy|value|export|import|delete-by-pattern|memory|largest-keys)$/;

/** An error with a user-facing message. */
export class Problem extends Error {
  /**
   * @param {string} message
   * @param {number} status
   * @param {any} [body]
   */
  constructor(message, status, body = {}) {
    super(message);
    this.status = status;
    this.body = body;
  }
}

/** @type {() => void} */
let onLoginNeeded = () => {};

/** @param {() => void} call */
export function whenLoginNeeded(call) {
  onLoginNeeded = call;
}

/**
 * @param {string} url
 * @param {RequestInit} options
 */
async function request(url, options) {
  let response;
  try {
    response = await fetch(url, options);
  } catch (error) {
    if (options.signal?.aborted) throw error;
    throw new Problem('The console does not answer. Check that its process is running. Reconnecting automatically.', 0);
  }
  if (response.ok) return response;
  const body = await response.json().catch(() => ({}));
  if (response.status === 401 && url !== 'api/login') onLoginNeeded();
  throw new Problem(body.error ?? `The console returned HTTP status ${response.status}.`, response.status, body);
}

/** @param {string} path @param {Record<string, unknown>} [query] */
export function urlOf(path, query = {}) {
  const words = new URLSearchParams();
  for (const [name, value] of Object.entries({ db: (DATA_PATHS.test(path) && database()) || null, ...query })) {
    for (const one of Array.isArray(value) ? value : [value]) {
      if (one !== undefined && one !== null && one !== '') words.append(name, String(one));
    }
  }
  return `api/${path}${words.size ? `?${words}` : ''}`;
}

/** @param {unknown} body */
const posted = (body) => ({
  method: 'POST',
  headers: { 'content-type': 'application/json' },
  body: JSON.stringify(body),
});

/**
 * @param {string} path
 * @param {Record<string, unknown>} [query]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function get(path, query, signal) {
  return (await request(urlOf(path, query), { signal })).json();
}

/**
 * @param {string} path
 * @param {unknown} body
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>}
 */
export async function post(path, body, signal) {
  return (await request(urlOf(path), { ...posted(body), signal })).json();
}

/** @param {string} path @param {Record<string, unknown>} query @param {Blob} body @returns {Promise<any>} */
export async function upload(path, query, body) {
  return (await request(urlOf(path, query), { method: 'POST', headers: { 'content-type': 'application/octet-stream' }, body })).json();
}

/**
 * Yields server-sent events until the server ends the stream or `signal` aborts.
 *
 * @param {string} path
 * @param {{query?: Record<string, unknown>, body?: unknown, signal: AbortSignal}} options
 * @returns {AsyncGenerator<any, void>}
 */
export async function* events(path, { query, body, signal }) {
  try {
    const response = await request(urlOf(path, query), { ...(body === undefined ? {} : posted(body)), signal });
    const reader = /** @type {ReadableStream<Uint8Array>} */ (response.body).getReader();
    const decoder = new TextDecoder();
    let text = '';
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      const received = decoder.decode(part.value, { stream: true });
      text += received;
      if (!received.includes('\n')) continue;
      const blocks = text.split(/\r?\n\r?\n/);
      text = /** @type {string} */ (blocks.pop());
      for (const block of blocks) {
        const { name, data } = eventOf(block);
        if (name === 'end') return;
        if (name === 'problem') throw new Problem(JSON.parse(data).error, 200);
        if (data) yield JSON.parse(data);
      }
    }
  } catch (error) {
    if (!signal.aborted) throw error;
  }
}

/** @param {string} block */
function eventOf(block) {
  let name = 'message';
  const data = [];
  for (const line of block.split(/\r?\n/)) {
    if (line.startsWith('event:')) name = line.slice(6).trim();
    if (line.startsWith('data:')) data.push(line.slice(5));
  }
  return { name, data: data.join('\n') };
}

/**
 * Runs a command and returns its reply. Throws on an error reply.
 *
 * @param {import('./types.js').Bytes[]} words
 * @param {{node?: string, confirm?: boolean}} [options]
 */
export async function command(words, options = {}) {
  const { reply } = await post('command', { arguments: words, ...options });
  if (reply && typeof reply === 'object' && 'error' in reply) throw new Problem(reply.error, 200, reply);
  return reply;
}

/** @param {unknown} error */
export function messageOf(error) {
  const text = error instanceof Error ? error.message : String(error);
  const denied = /NOPERM .* to run the '([^']+)' command$/.exec(text)?.[1];
  if (text.endsWith('No permissions to access a key')) return `${text}. The user needs a key pattern (~) that matches it.`;
  return denied ? `${text}. This needs the permission +${denied.toLowerCase()}.` : text;
}
