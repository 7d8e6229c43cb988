// Adds jobs to four BullMQ queues while their workers complete them. Arguments: the port and the number of jobs.
const assert = require("node:assert");
const { Queue, Worker } = require("bullmq");

const QUEUES = 4;
const connection = { host: "127.0.0.1", port: Number(process.argv[2]) };
const jobsPerQueue = Math.ceil(Number(process.argv[3]) / QUEUES);

/**
 * Returns when each job of the queue has completed.
 * @param {string} name
 * @returns {Promise<void>}
 */
async function runQueue(name) {
  const queue = new Queue(name, { connection });
  const options = { connection, concurrency: 8, removeOnComplete: { count: 100 } };
  const worker = new Worker(name, async (job) => job.data.number, options);
  const results = new Set();
  const completed = new Promise((resolve) => {
    worker.on("completed", (_job, number) => {
      assert(!results.has(number), `job ${number} of ${name} ran twice`);
      if (results.add(number).size === jobsPerQueue) resolve();
    });
  });
  for (let number = 0; number < jobsPerQueue; number++) {
    await queue.add("job", { number, text: "x".repeat(200) });
  }
  await completed;
}

Promise.all(Array.from({ length: QUEUES }, (_, index) => runQueue(`queue-${index}`))).then(() => process.exit(0));
