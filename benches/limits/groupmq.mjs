// Drains TASKS empty jobs of KEYS groups with ten at a time, and prints the jobs per second.
// Usage: node groupmq.mjs URL TASKS KEYS
import { Queue, Worker } from "groupmq";
import Redis from "ioredis";

const [url, tasks, keys] = [process.argv[2], Number(process.argv[3]), Number(process.argv[4])];
setTimeout(() => process.exit(1), 120_000);

const queue = new Queue({ redis: new Redis(url), namespace: "bench" });
for (let first = 0; first < tasks; first += keys) {
  await Promise.all(Array.from({ length: keys }, (_, key) => queue.add({ groupId: `${key}`, data: first + key })));
}

const from = performance.now();
let done = 0;
const handler = async () => {
  if (++done < tasks) return;
  console.log((1000 * tasks) / (performance.now() - from));
  process.exit(0);
};
new Worker({ queue, concurrency: 10, handler }).run();
