/* oxlint-disable no-console */
/**
 * Copies the libraries of the page from node_modules to page/vendor, each a single module. `--check` compares instead:
 * nobody changes them by hand.
 */
import { readFileSync, writeFileSync } from 'node:fs';

const from = (/** @type {string} */ name) => readFileSync(new URL(`node_modules/${name}`, import.meta.url), 'utf8');
const files = {
  'lit-html.js': from('lit-html/lit-html.js').replace(/\n\/\/# sourceMappingURL=.*\n?$/, '\n'),
  'lit-html.LICENSE': from('lit-html/LICENSE'),
  // Its own module is three times as large, for it is not minified.
  'uplot.js': `${from('uplot/dist/uPlot.iife.min.js').trimEnd()}\nexport default uPlot;\n`,
  'uplot.css': from('uplot/dist/uPlot.min.css'),
  'uplot.LICENSE': from('uplot/LICENSE'),
};
for (const [name, text] of Object.entries(files)) {
  const path = new URL(`page/vendor/${name}`, import.meta.url);
  if (!process.argv.includes('--check')) writeFileSync(path, text);
  else if (readFileSync(path, 'utf8') !== text) {
    console.error(`page/vendor/${name} differs from the package: run \`npm run vendor\` in crates/access/console`);
    process.exitCode = 1;
  }
}
