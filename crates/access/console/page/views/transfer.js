/** Export and import of keys as JSON Lines. */

import { html, nothing } from '../vendor/lit-html.js';
import { database } from '../data/address.js';
import { events, messageOf, upload } from '../data/api.js';
import { lineParts } from '../data/file-parts.js';
import { plural } from '../data/format.js';
import { allowChanges, readOnlyNote } from '../parts/change.js';
import { ask } from '../parts/dialog.js';
import { chooseFile, fileName, saveFile } from '../parts/files.js';
import { complain, tell } from '../parts/notice.js';
import { refresh } from '../parts/refresh.js';
import { problem, progress } from '../parts/states.js';
import { typed } from '../parts/typed.js';

const PART_BYTES = 1 << 20;

/** @param {string} shown  The pattern of the key list. @param {string} type */
export async function exportKeys(shown, type) {
  let pattern = shown || '*';
  let allowPlaintext = false;
  const agreed = await ask({
    title: 'Export keys',
    action: 'Export',
    body: () => html`
      <label class="field"><span>Pattern</span><input class="mono" required .value=${pattern} @input=${typed((value) => { pattern = value; })}></label>
      <p class="muted">Saves the matching keys${type ? ` of type ${type}` : ''} in database ${database()} as JSON Lines, with their TTLs.</p>
      <label class="inline"><input type="checkbox" @change=${() => { allowPlaintext = !allowPlaintext; }}>Allow plaintext, even if the servers encrypt their files</label>`,
  });
  if (agreed) await saveExport({ pattern, type, allowPlaintext }, 'keys');
}

/** @param {Record<string, unknown>} selection @param {string} name */
export async function saveExport(selection, name) {
  const stop = new AbortController();
  let status = { counts: { exported: 0, denied: 0, evicted: 0 }, done: false };
  let failure = '';
  void ask({
    title: 'Export',
    body: () => (failure ? problem(failure) : html`
      <p role="status">Exported ${plural(status.counts.exported, 'key')}${status.done ? '.' : ' so far. Close this dialog to cancel.'}</p>
      ${status.counts.denied ? html`<p class="note">Skipped ${plural(status.counts.denied, 'key')} that this user may not read.</p>` : nothing}
      ${status.counts.evicted ? html`<p class="note">The servers evicted ${plural(status.counts.evicted, 'key')} during the export, which may lack them.</p>` : nothing}`),
  }).then(() => stop.abort());
  try {
    // The browser moves blobs to disk.
    const parts = [];
    for await (const event of events('export', { body: selection, signal: stop.signal })) {
      if (event.lines) parts.push(new Blob([event.lines]));
      status = event;
      refresh();
    }
    if (!status.done) throw new Error('The connection ended early. Use slotward export for an export of more than ten minutes.');
    if (status.counts.exported) saveFile(new Blob(parts), fileName(name, 'jsonl'));
  } catch (error) {
    failure = `No file was saved. ${messageOf(error)}`;
  }
  refresh();
}

/** One pass over a file, which validates or writes it. */
class ImportPass {
  keys = 0;
  /** @type {Record<string, number>} */
  counts = { imported: 0, existing: 0, expired: 0, unconfirmed: 0, evicted: 0, unmonitored: 0, rules: 0, unlinked: 0 };
  failure = '';
  isComplete = false;
  isStopped = false;

  /** @param {File} file @param {{db: number, dryRun: boolean, replace?: boolean}} options */
  async run(file, options) {
    let firstLine = 1;
    let unfinished = 0;
    try {
      if (!options.dryRun) await allowChanges();
      for await (const part of lineParts(file, PART_BYTES)) {
        if (this.isStopped) throw new Error(`Stopped before line ${firstLine}.`);
        const result = await upload('import', { ...options, firstLine }, part);
        for (const name of Object.keys(this.counts)) this.counts[name] += result.counts?.[name] ?? 0;
        if (result.error) throw new Error(result.error);
        this.keys += result.keys;
        unfinished += result.unfinished;
        firstLine = result.nextLine;
        refresh();
      }
      if (unfinished > 0) throw new Error('the file lacks the last line of its export, so it is incomplete. Export the keys again.');
      if (firstLine === 1) throw new Error('the file is empty.');
      this.isComplete = true;
    } catch (error) {
      this.failure = `${options.dryRun ? 'Nothing was imported' : 'The import is incomplete'}: ${messageOf(error)}`;
    }
    refresh();
  }

  summary() {
    const { imported, existing, expired, unconfirmed, evicted, unmonitored, rules, unlinked } = this.counts;
    return [
      `Imported ${plural(imported, 'key')}.`,
      existing && `Kept ${plural(existing, 'key')} that already existed.`,
      expired && `Skipped ${plural(expired, 'key')} whose expiry time has passed.`,
      unconfirmed && `No reply came for ${plural(unconfirmed, 'key')} that may have been imported.`,
      evicted && `The servers evicted ${plural(evicted, 'key')} to stay within maxmemory.`,
      unmonitored && 'Evictions could not be checked: that needs the permission +info.',
      rules && `Created ${plural(rules, 'compaction rule')}.`,
      unlinked && `Skipped ${plural(unlinked, 'compaction rule')} whose series are missing or in different slots.`,
    ].filter(Boolean).join(' ');
  }
}

/** @param {() => void} done */
export async function importKeys(done) {
  const file = await chooseFile();
  if (!file) return;
  const [db, check, write] = [database(), new ImportPass(), new ImportPass()];
  let replace = false;
  void check.run(file, { db, dryRun: true });
  const agreed = await ask({
    title: `Import ${file.name}`,
    action: 'Import',
    ready: () => check.isComplete,
    body: () => (check.failure ? problem(check.failure) : html`
      <p role="status">${check.isComplete ? `The file holds ${plural(check.keys, 'key')} for database ${db}.` : `Validating: ${plural(check.keys, 'key')} so far.`}</p>
      <label class="inline"><input type="checkbox" @change=${() => { replace = !replace; }}>Overwrite existing keys</label>
      ${readOnlyNote()}`),
  });
  check.isStopped = true;
  if (!agreed) return;
  void ask({
    title: 'Import',
    body: () => html`
      ${write.failure ? problem(write.failure) : progress('Processed', write.keys, check.keys)}
      <p role="status">${write.summary()} ${write.isComplete || write.failure ? '' : 'Close this dialog to stop.'}</p>`,
  }).then(() => { write.isStopped = true; });
  await write.run(file, { db, dryRun: false, replace });
  if (write.isStopped) (write.failure ? complain : tell)(`${write.failure} ${write.summary()}`);
  done();
}
