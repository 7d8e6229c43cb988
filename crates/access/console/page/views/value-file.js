/** Download and upload of one value. */

import { change as changeAddress, database } from '../data/address.js';
import { upload, urlOf } from '../data/api.js';
import { toId, toLine } from '../data/bytes.js';
import { size } from '../data/format.js';
import { change } from '../parts/change.js';
import { chooseFile, fileName, saveFile } from '../parts/files.js';
import { tell } from '../parts/notice.js';
import { saveExport } from './transfer.js';

/** @typedef {import('../data/types.js').Bytes} Bytes */

/** Whether a type's value is one sequence of bytes. @param {string} type */
export const isPlain = (type) => type === 'string' || type === 'ReJSON-RL';

/** @param {Bytes} key @param {string} type @param {Bytes} [element]  A hash field, or an index. */
export function downloadValue(key, type, element) {
  if (!isPlain(type) && element === undefined) {
    void saveExport({ key }, toLine(key));
    return;
  }
  saveFile(urlOf('value', { key: JSON.stringify(key), type, element: JSON.stringify(element) }), fileName(toLine(key), type === 'ReJSON-RL' ? 'json' : 'bin'));
}

/** @param {File} file @param {Bytes} key @param {string} type @param {string} [digest] */
function operation(file, key, type, digest) {
  const query = { db: database(), key: JSON.stringify(key), type, digest };
  return {
    description: `Stores ${file.name} (${size(file.size)}) as the value of ${toLine(key)}.${digest ? ' The TTL is kept.' : ''}`,
    run() {
      tell(`Uploading ${file.name} …`);
      return upload('value', query, file);
    },
  };
}

/** Returns whether the value was replaced. @param {Bytes} key @param {import('../data/types.js').Value} shown */
export async function replaceFromFile(key, { type, digest }) {
  const file = await chooseFile();
  return file && change({ title: 'Replace the value', action: 'Upload', danger: true, words: () => operation(file, key, type, digest), done: 'Value uploaded.' });
}

/** @param {() => void} done */
export async function createFromFile(done) {
  const file = await chooseFile();
  let name = '';
  const created = file && await change({
    title: 'New key from a file',
    action: 'Upload',
    fields: [{ name: 'key', label: 'Name', required: true, value: file.name }, { name: 'type', label: 'Type', choices: [['string', 'String'], ['ReJSON-RL', 'JSON']] }],
    words({ key, type }) {
      name = key;
      return operation(file, key, type);
    },
    done: 'Value uploaded.',
  });
  if (!created) return;
  done();
  changeAddress({ key: toId(name) });
}
