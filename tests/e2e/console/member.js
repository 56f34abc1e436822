// A member of a group, in a process of its own so that it can be killed. `billing-2` never finishes a record.
const { setTimeout: sleep } = require("node:timers/promises");
const { kafka, eventually } = require("./clients");

const [name, groupId = "billing"] = process.argv.slice(2);
const stuck = { eachBatchAutoResolve: false, eachBatch: () => sleep(200) };

async function consume() {
  const consumer = kafka(name).consumer({ groupId, sessionTimeout: 15_000, heartbeatInterval: 500, maxWaitTimeInMs: 500 });
  // kafkajs restarts by itself only after some errors.
  consumer.on(consumer.events.CRASH, ({ payload }) => {
    console.log(`${name} starts again: ${payload.error}`);
    if (!payload.restart) eventually(consume);
  });
  await consumer.connect();
  await consumer.subscribe({ topic: "orders", fromBeginning: true });
  await consumer.run(name === "billing-2" ? stuck : { eachMessage: async () => {} });
}

process.on("disconnect", () => process.exit());
eventually(consume);
