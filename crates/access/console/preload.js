/* oxlint-disable no-console */
/**
 * Writes into index.html which modules the first view needs: the browser then asks for all at once, and does not find
 * out step by step. `--check` compares instead.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { dirname, join, normalize } from 'node:path';

const page = new URL('page/', import.meta.url).pathname;
const found = new Set();

/** @param {string} name */
function follow(name) {
  if (found.has(name)) return;
  found.add(name);
  const text = readFileSync(join(page, name), 'utf8');
  // Types are imported in comments, which is another form.
  for (const [, next] of text.matchAll(/^(?:import|export) (?:[^'();]* from )?'(\.[^']+)';/gm)) follow(normalize(join(dirname(name), next)));
}
follow('app.js');
follow('views/topology.js');

const path = join(page, 'index.html');
const before = readFileSync(path, 'utf8');
const links = [...found].filter((name) => name !== 'app.js').toSorted().map((name) => `<link rel="modulepreload" href="${name}">\n`).join('');
const after = before.replace(/(<link rel="modulepreload" href="[^"]*">\n)+/, links);
if (!process.argv.includes('--check')) writeFileSync(path, after);
else if (before !== after) {
  console.error('index.html does not name the modules of the first view: run `npm run preload` in crates/access/console');
  process.exitCode = 1;
}
