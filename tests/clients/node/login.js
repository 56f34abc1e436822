// The Node clients for `run --login`: each sends one message and prints what it reads back. Errors are not caught.
'use strict'

const { readFileSync } = require('node:fs')

const { env } = process
const NAME = process.argv[2]
const VERSION = `TLSv${env.FLOTILLA_TLS}`
const TLS = { ca: readFileSync(env.FLOTILLA_CA), minVersion: VERSION, maxVersion: VERSION }

function finish(body) {
  console.log(String(body))
  process.exit(0)
}

async function kafkajs() {
  const { Kafka, logLevel } = require('kafkajs')
  const kafka = new Kafka({
    brokers: [env.FLOTILLA_BOOTSTRAP],
    ssl: TLS,
    sasl: { mechanism: env.FLOTILLA_MECHANISM, username: env.FLOTILLA_USER, password: env.FLOTILLA_PASSWORD },
    logLevel: logLevel.NOTHING,
  })
  const producer = kafka.producer({ retry: { retries: 1 } })
  await producer.connect()
  await producer.send({ topic: NAME, messages: [{ value: 'hello' }] })

  const consumer = kafka.consumer({ groupId: NAME })
  await consumer.subscribe({ topics: [NAME], fromBeginning: true })
  await consumer.run({ eachMessage: ({ message }) => finish(message.value) })
}

async function amqplib() {
  const connection = await require('amqplib').connect(env.FLOTILLA_AMQP, TLS)
  const channel = await connection.createChannel()
  await channel.assertQueue(NAME, { durable: true })
  channel.sendToQueue(NAME, Buffer.from('hello'))
  await channel.consume(NAME, (message) => finish(message.content), { noAck: true })
}

const clients = { kafkajs, amqplib }
clients[NAME]()
