/** Text transformations in the editor must not alter what was not edited. */

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { compactJson, prettyJson } from '../page/data/json-text.js';
import { restoreLineEndings } from '../page/data/line-endings.js';

test('JSON is reformatted without changing a token', () => {
  const text = String.raw`{"b":10.0,"7":[1E+2,-0,12345678901234567890,{},[[]]],"b":"\u00e9\/ , \"[\\"}`;
  assert.equal(compactJson(prettyJson(text) ?? ''), text);
  const value = { a: [1, {}, [[]], { b: null }], c: 'd: {e}' };
  assert.equal(prettyJson(JSON.stringify(value)), JSON.stringify(value, null, 2));
  assert.equal(compactJson('[1 2]'), null);
});

test('line endings survive an edit', () => {
  for (const [original, expected] of [
    ['a\r\nb\r\n', 'a\r\nb\r\nc\r\nd'],
    ['a\r\nb\nc\rd', 'A\r\nb\nC\rd'],
    ['a\r\nb\nc\rd', 'A\r\nB\nC\rD'],
    ['a\r\nb\nc\rd', 'b\nc\rD'],
    ['a\r\nb\nc\rd', 'new\r\na\r\nb\nC\rd'],
    ['a\r\nb\nc\rd', 'a\r\nc\rd'],
    ['a\r\n', ''],
  ]) assert.equal(restoreLineEndings(original, expected.replace(/\r\n?/g, '\n')), expected);
});
