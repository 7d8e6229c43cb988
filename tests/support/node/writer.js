// ioredis's Cluster while slots move. Command line: ports, divided by commas, hash tags likewise, and what
// to call its keys. Writes one
// request after the other in each of its lanes until a line comes on the standard input; then reads everything
// again, and prints how long each request took and what was wrong.
"use strict";

const Redis = require("ioredis");

const LANES = 2;
const [ports, tags, [run]] = process.argv.slice(2).map((list) => list.split(","));
const cluster = new Redis.Cluster(ports.map((port) => ({ host: "127.0.0.1", port: Number(port) })));

const waits = [];
const failures = [];
const known = new Map();
let stopping = false;

async function timed(request) {
  const begun = process.hrtime.bigint();
  try {
    return await request();
  } catch (error) {
    failures.push(String(error));
    return null;
  } finally {
    waits.push(Number(process.hrtime.bigint() - begun) / 1e6);
  }
}

// Counters show what is done twice, strings what is lost.
async function write(lane) {
  for (let number = 0; !stopping; number += 1) {
    const tag = tags[Math.floor(Math.random() * tags.length)];
    const count = `{${tag}}:${run}:ioredis:${lane}:count`;
    await timed(() => cluster.incr(count));
    known.set(count, String(Number(known.get(count) || 0) + 1));
    const key = `{${tag}}:${run}:ioredis:${lane}:${number % 10}`;
    await timed(() => cluster.set(key, number));
    known.set(key, String(number));
  }
}

async function main() {
  process.stdin.once("data", () => { stopping = true; });
  await Promise.all(Array.from({ length: LANES }, (_, lane) => write(lane)));
  for (const [key, value] of known) {
    const found = await cluster.get(key);
    if (found !== value) failures.push(`${key}: ${found}, not ${value}`);
  }
  await new Promise((resolve) => process.stdout.write(JSON.stringify({ waits, failures }), resolve));
}

main().then(() => process.exit(0), (error) => { console.error(error); process.exit(1); });
