const { appendFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { setTimeout } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const options = { connection: { url: process.env.REDIS_URL } };

async function produce() {
  const queue = new Queue("jobs", options).on("error", console.error);
  for await (const number of createInterface({ input: process.stdin })) {
    while (!(await queue.add("record", { number }).catch(console.error))) await setTimeout(100);
    appendFileSync("acknowledged", `${number}\n`);
  }
}

if (process.argv[2] === "work") {
  const record = async (job) => appendFileSync("executed", `${job.data.number}\n`);
  new Worker("jobs", record, options).on("error", console.error);
} else {
  produce();
}
