// node-redis with its client-side cache. Prints the value of each key that it reads on stdin.
const readline = require('node:readline');
const { createClient } = require('redis');

async function main() {
  const client = createClient({
    socket: { host: '127.0.0.1', port: Number(process.argv[2]) },
    RESP: 3,
    clientSideCache: { ttl: 0, maxEntries: 0 },
  });
  await client.connect();
  for await (const key of readline.createInterface({ input: process.stdin })) {
    console.log(await client.get(key));
  }
  client.destroy();
}

main();
