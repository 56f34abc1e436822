// The cluster under test, as its clients reach it.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const net = require("node:net");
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

// A connection to a port of the first node. It sends a text, and returns what has come once that matches `end`.
async function dial(port) {
  const [host, number] = nodes[0][port].split(":");
  const socket = net.connect(Number(number), host).setEncoding("utf8");
  let received = "";
  socket.on("data", (text) => (received += text));
  await once(socket, "connect");
  return async (text, end) => {
    received = "";
    socket.write(text);
    while (!end.test(received)) await once(socket, "data", { signal: AbortSignal.timeout(PATIENCE) });
    return received;
  };
}

// Returns a function that runs one Redis command, given as its words.
async function redis() {
  const send = await dial("redis");
  const encode = (words) => `*${words.length}\r\n${words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("")}`;
  return async (...words) => assert.doesNotMatch(await send(encode(words) + encode(["PING"]), /\+PONG\r\n$/), /^-/);
}

// Returns a function that sends one request to NATS, with a line of headers if there is one.
async function nats(name) {
  const send = await dial("nats");
  await send(`CONNECT ${JSON.stringify({ name, headers: true, verbose: false })}\r\nSUB _INBOX.a 1\r\nPING\r\n`, /PONG/);
  return async (subject, body, header) => {
    const headers = header ? `NATS/1.0\r\n${header}\r\n\r\n` : "";
    const content = headers + (typeof body === "string" ? body : JSON.stringify(body));
    const line = header ? `HPUB ${subject} _INBOX.a ${Buffer.byteLength(headers)}` : `PUB ${subject} _INBOX.a`;
    const answer = await send(`${line} ${Buffer.byteLength(content)}\r\n${content}\r\n`, /MSG .*\r\n[^]*\r\n$/);
    assert.doesNotMatch(answer, /"error"/);
  };
}

module.exports = { PATIENCE, nodes, kafka, redis, nats, connect, v1, eventually, becomes, range, withDeadLetters };
