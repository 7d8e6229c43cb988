/** What the page does with data, without a browser: `node --test tests`. */

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { gzipSync } from 'node:zlib';

import { fromArray, fromId, quoted, toArguments, toId, toLine } from '../page/data/bytes.js';
import { decode } from '../page/data/decode.js';
import { duration, size } from '../page/data/format.js';
import { findings, survival } from '../page/data/health.js';
import { decode as decodeMessagePack } from '../page/data/msgpack.js';
import { show } from '../page/data/reply.js';
import { stories } from '../page/data/stories.js';
import { KeyTree } from '../page/data/tree.js';

const bytes = (/** @type {number[]} */ ...all) => Uint8Array.from(all);

test('a line is split as redis-cli does', () => {
  for (const [line, words] of /** @type {[string, unknown[]][]} */ ([
    ['SET a b', ['SET', 'a', 'b']],
    ['  set  "a b"   \'c\\\'d\' ', ['set', 'a b', "c'd"]],
    ['SET k "\\x00\\xff"', ['SET', 'k', { base64: 'AP8=' }]],
    ['SET k ""', ['SET', 'k', '']],
    ['SET k "zwölf\\n"', ['SET', 'k', 'zwölf\n']],
  ])) assert.deepEqual(toArguments(line), words, line);
  for (const line of ['SET a "b', 'SET a "b"c']) assert.throws(() => toArguments(line), /quotation mark/, line);
});

test('what is shown as a command is that command when it is typed again', () => {
  for (const word of ['plain', '', 'a b', 'say "hi"', 'back\\slash', "it's", 'line\nline', 'ünï', { base64: 'AP8i' }, { base64: '/1x4NDE=' }]) {
    assert.deepEqual(toArguments(quoted(word)), [word], quoted(word));
  }
});

test('an address has exactly the name of a key', () => {
  for (const name of ['user:1', '', 'text:', 'base64:AP8=', { base64: 'AP8=' }]) {
    assert.deepEqual(fromId(toId(name)), name);
    assert.ok(toId(name));
  }
  assert.equal(toId('user:1'), 'user:1');
});

test('names cannot hide what they are', () => {
  assert.equal(toLine('a\u202eb\u0000\n'), 'a\\u202eb\\x00\\n');
});

test('MessagePack is read, and lies in it are refused', () => {
  for (const [given, value] of /** @type {[number[], unknown][]} */ ([
    [[0x82, 0xa1, 0x61, 0x01, 0xa1, 0x62, 0x93, 0xc0, 0xc3, 0xff], { a: 1, b: [null, true, -1] }],
    [[0xcb, 0x3f, 0xf8, 0, 0, 0, 0, 0, 0], 1.5],
    [[0xcf, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff], '18446744073709551615'],
    [[0xd1, 0xff, 0x00], -256],
    [[0xd9, 0x02, 0x68, 0x69], 'hi'],
  ])) assert.deepEqual(decodeMessagePack(bytes(...given)), value);
  for (const [why, given] of /** @type {[string, number[]][]} */ ([
    ['more follows', [1, 2]],
    ['an array longer than the value', [0xdd, 0xff, 0xff, 0xff, 0xff]],
    ['nested without end', Array.from({ length: 5000 }, () => 0x91)],
    ['cut off', [0xa5, 0x61]],
  ])) assert.throws(() => decodeMessagePack(bytes(...given)), RangeError, why);
});

test('values are shown as what they are', async () => {
  const zipped = fromArray(gzipSync('{"a":[1]}'));
  for (const [given, format, text] of /** @type {[import('../page/data/types.js').Bytes, string, RegExp][]} */ ([
    ['{"a":1}', 'JSON', /^\{\n {2}"a": 1\n\}$/],
    ['{"a":12345678901234567890}', 'JSON', /12345678901234567890/],
    ['{"a":', 'Text', /^\{"a":$/],
    ['42', 'Text', /^42$/],
    [zipped, 'gzip › JSON', /"a"/],
    [fromArray(bytes(0x81, 0xa1, 0x61, 0xcc, 0xff)), 'MessagePack', /"a": 255/],
    [fromArray(bytes(0xff, 0x00)), 'Hex', /^000000 {2}ff 00/],
  ])) {
    const decoded = await decode(given);
    assert.equal(decoded.format, format);
    assert.match(decoded.text, text);
  }
});

test('some kilobytes cannot unpack to gigabytes', async () => {
  const decoded = await decode(fromArray(gzipSync(Buffer.alloc(64 << 20, 'a'))));
  assert.ok(decoded.text.length < 8 << 20, String(decoded.text.length));
});

test('keys are a tree', () => {
  const tree = new KeyTree(':');
  const keys = ['user:10', 'user:9', 'user:9:cart', 'user:9:mail', 'lone:key', 'plain', { base64: '/zo=' }];
  tree.add(keys.map((name) => ({ name, type: 'string', ttlMs: null, bytes: 1 })));
  tree.add([{ name: 'plain', type: 'string', ttlMs: null }]);
  const shown = (/** @type {string[]} */ ...open) => tree.lines((path) => open.includes(path), 'name')
    .map(({ depth, folder, key }) => `${' '.repeat(depth)}${folder ? `${folder.name}/${folder.count}` : toLine(key.name)}`);
  assert.deepEqual(shown(), ['user/4', '\\xff:', 'lone:key', 'plain']);
  assert.deepEqual(shown('user:'), ['user/4', ' 9/2', ' user:9', ' user:10', '\\xff:', 'lone:key', 'plain']);
});

test('the events of a failover are one story', () => {
  const event = (/** @type {number} */ atMs, /** @type {string} */ kind, /** @type {string} */ node, more = {}) => ({ atMs, kind, node, shard: 'a', text: kind, ...more });
  const found = stories([
    event(1200, 'silent', 'old', { forMs: 200 }), event(1400, 'down', 'old'), event(1500, 'silent', 'x', { shard: 'b' }), event(2000, 'promoted', 'new'),
    event(2100, 'serving', 'new'), event(4000, 'first-write', 'new'), event(5000, 'joined', 'y'), event(900_000, 'lost', 'old', { lostBytes: 7 }),
  ], () => null);
  assert.deepEqual(found.map((one) => one.is), ['event', 'event', 'failover']);
  const story = /** @type {import('../page/data/stories.js').Story} */ (found[2]);
  assert.deepEqual([story.before, story.master, story.stoodMs, story.lostBytes, story.events.length], ['old', 'new', 1100, 7, 6]);
});

test('what is wrong is said with what to do', () => {
  const node = (/** @type {string} */ id, /** @type {'master' | 'replica'} */ role, more = {}) => ({ id, address: id, shard: 's', role, reachable: true, ...more });
  const shard = { id: 's', slots: /** @type {[number, number][]} */ ([[0, 16383]]), serving: true };
  const cluster = { mode: /** @type {const} */ ('cluster'), state: 'ok', nodes: [node('m', 'master'), node('r', 'replica')], shards: [shard], sentinels: [], moves: [] };
  assert.deepEqual(findings(cluster, String), []);
  assert.match(findings({ ...cluster, nodes: [node('m', 'master')] }, String)[0].text, /no replica/);
  assert.match(findings({ ...cluster, shards: [{ ...shard, slots: [[0, 16382]] }] }, String)[0].text, /^1 slot has no owner/);
  const failure = (/** @type {'node' | 'zone'} */ kind, /** @type {string[]} */ loses) => ({ kind, name: 'a', loses, has_all_nodes: false });
  const inOneZone = { ...cluster, survival: [failure('node', []), failure('zone', ['s'])] };
  assert.equal(findings(inOneZone, String)[0].text, 's would not survive the loss of zone a.');
  assert.equal(survival(inOneZone), 'Survives the loss of any one node. Would not survive the loss of zone a.');
});

test('numbers as people read them', () => {
  assert.deepEqual([0.4, 400, 1500, 61_000, 3_600_000, 90_000_000].map(duration), ['400 µs', '400 ms', '1.5 s', '1 min 1 s', '1 h', '1 d 1 h']);
  assert.deepEqual([0, 999, 1500, 12_345_678].map(size), ['0 B', '999 B', '1.5 KB', '12 MB']);
  assert.equal(show(['a', 1, null, ['b']], { plain: true }), '1) "a"\n2) 1\n3) (nil)\n4) 1) "b"');
});
