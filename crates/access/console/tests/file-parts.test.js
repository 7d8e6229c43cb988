import assert from 'node:assert/strict';
import { test } from 'node:test';

import { lineParts } from '../page/data/file-parts.js';

test('parts end with their lines', async () => {
  const parts = [];
  for await (const part of lineParts(new Blob(['a\nb\nc\na long line\nd\nlast']), 5)) parts.push(await part.text());
  assert.deepEqual(parts, ['a\nb\n', 'c\n', 'a long line\n', 'd\n', 'last']);
});
