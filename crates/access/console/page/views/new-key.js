/** Creates a key of one of the common types. */

import { change as changeAddress } from '../data/address.js';
import { toArguments, toId } from '../data/bytes.js';
import { createKey } from '../data/edits.js';
import { change } from '../parts/change.js';

/** @type {Record<string, (key: string, value: string) => import('../data/types.js').Bytes[]>} */
const COMMANDS = {
  string: (key, value) => ['SET', key, value],
  hash: (key, value) => ['HSET', key, ...toArguments(value)],
  list: (key, value) => ['RPUSH', key, ...toArguments(value)],
  set: (key, value) => ['SADD', key, ...toArguments(value)],
  zset: (key, value) => ['ZADD', key, ...toArguments(value)],
  stream: (key, value) => ['XADD', key, '*', ...toArguments(value)],
  json: (key, value) => ['JSON.SET', key, '$', value],
};

/** @param {() => void} done */
export async function newKey(done) {
  let name = '';
  const made = await change({
    title: 'New key',
    action: 'Create',
    fields: [
      { name: 'key', label: 'Name', required: true, hint: 'Use colons to group keys, as in user:1:name.' },
      { name: 'type', label: 'Type', choices: [['string', 'String'], ['hash', 'Hash'], ['list', 'List'], ['set', 'Set'], ['zset', 'Sorted set'], ['stream', 'Stream'], ['json', 'JSON']] },
      { name: 'value', label: 'Value', type: 'text', hint: 'Enter strings and JSON verbatim. For other types, use command-line syntax: hash “name Ann age 42”, sorted set “10 first 20 second”.' },
    ],
    words: ({ key, type, value }) => {
      name = key;
      return createKey(key, COMMANDS[type](key, value));
    },
    done: 'Key created.',
  });
  if (!made) return;
  done();
  changeAddress({ key: toId(name) });
}
