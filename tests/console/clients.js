// The cluster under test, as its clients reach it.
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const amqp = require("amqplib");
const { Kafka, logLevel } = require("kafkajs");

const PATIENCE = 90_000;
const nodes = JSON.parse(process.env.FLOTILLA_NODES);

function kafka(clientId = "test") {
  const brokers = nodes.map((node) => node.kafka);
  const retry = { retries: 40, maxRetryTime: 2_000 };
  return new Kafka({ clientId, brokers, retry, logLevel: logLevel.NOTHING, connectionTimeout: 30_000 });
}

async function connect() {
  const admin = kafka().admin();
  const producer = kafka().producer({ idempotent: true, retry: { retries: 40, maxRetryTime: 2_000 } });
  const connection = await amqp.connect(`amqp://${nodes[0].amqp}?heartbeat=0`, { clientProperties: { connection_name: "shop" } });
  await Promise.all([admin.connect(), producer.connect()]);
  return { admin, producer, connection, channel: await connection.createConfirmChannel() };
}

async function v1(path, body, login = {}) {
  const post = body && { method: "POST", body: JSON.stringify(body) };
  const headers = { ...login, ...(body && { "content-type": "application/json" }) };
  const response = await fetch(`http://${nodes[0].admin}/v1/${path}`, { ...post, headers });
  const answer = await response.json();
  assert(response.ok, JSON.stringify(answer));
  return answer;
}

// Repeats `attempt` until it does not throw.
async function eventually(attempt, patience = PATIENCE) {
  for (const until = Date.now() + patience; ; await sleep(200)) {
    try {
      return await attempt();
    } catch (error) {
      if (Date.now() > until) throw error;
    }
  }
}

const becomes = (read, expected) => eventually(async () => assert.deepEqual(await read(), expected));
const range = (length) => [...Array(length).keys()];

// Declares `queue` with the dead-letter queue `queue.dead`, publishes `bodies`, and rejects the first `dead` of them.
async function withDeadLetters(channel, queue, bodies, dead, more = {}) {
  await channel.assertQueue(`${queue}.dead`);
  await channel.assertQueue(queue, { deadLetterExchange: "", deadLetterRoutingKey: `${queue}.dead`, ...more });
  bodies.forEach((body) => channel.sendToQueue(queue, Buffer.from(body)));
  await channel.waitForConfirms();
  for (const _ of range(dead)) channel.reject(await channel.get(queue), false);
  await becomes(async () => (await channel.checkQueue(`${queue}.dead`)).messageCount, dead);
}

module.exports = { PATIENCE, nodes, kafka, connect, v1, eventually, becomes, range, withDeadLetters };
