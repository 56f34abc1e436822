// `streams.js ioredis|node-redis` against FLOTILLA_REDIS (host:port,...): what applications do with streams, by RESP2 and
// RESP3. Writers and readers are connected to different nodes. The program also passes against Valkey.
'use strict'

const { randomBytes } = require('node:crypto')
const { expect, run } = require('./report.js')

const NODES = process.env.FLOTILLA_REDIS.split(',')
const PIPELINED = 1000

/** Each library's own calls, under the same names. Reads give the ids of their entries. */
const LIBRARIES = {
  async ioredis(url, protocol) {
    const Redis = require('ioredis')
    const client = new Redis(url, { protocol, lazyConnect: true, retryStrategy: null })
    await client.connect()
    const ids = (entries) => entries.map(([id]) => id)
    const idsOfKey = (response) => ids(response?.[0][1] ?? [])
    return {
      errorClass: Redis.ReplyError,
      add: (key, id, number) => client.xadd(key, id, 'number', number),
      range: async (key) => (await client.xrange(key, '-', '+')).map(([id, fields]) => [id, fields[1]]),
      read: async (key, after, ms) => idsOfKey(await client.xread('BLOCK', ms, 'STREAMS', key, after)),
      create: (key, group) => client.xgroup('CREATE', key, group, '0'),
      take: async (key, group, name) => idsOfKey(await client.xreadgroup('GROUP', group, name, 'COUNT', 10, 'STREAMS', key, '>')),
      ack: (key, group, some) => client.xack(key, group, ...some),
      claim: async (key, group, name) => ids((await client.xautoclaim(key, group, name, 0, '0'))[1]),
      pending: async (key, group) => (await client.xpending(key, group))[0],
      send: (...words) => client.call(...words),
      drop: () => client.disconnect(),
    }
  },

  async 'node-redis'(url, protocol) {
    const { createClient, ErrorReply } = require('redis')
    const client = await createClient({ url, RESP: protocol, socket: { reconnectStrategy: false } }).connect()
    const ids = (entries) => entries.map(({ id }) => id)
    const idsOfKey = (response) => ids(response?.[0].messages ?? [])
    return {
      errorClass: ErrorReply,
      add: (key, id, number) => client.xAdd(key, id, { number }),
      range: async (key) => (await client.xRange(key, '-', '+')).map(({ id, message }) => [id, message.number]),
      read: async (key, id, ms) => idsOfKey(await client.xRead({ key, id }, { BLOCK: ms })),
      create: (key, group) => client.xGroupCreate(key, group, '0'),
      take: async (key, group, name) => idsOfKey(await client.xReadGroup(group, name, { key, id: '>' }, { COUNT: 10 })),
      ack: (key, group, some) => client.xAck(key, group, some),
      claim: async (key, group, name) => ids((await client.xAutoClaim(key, group, name, 0, '0')).messages),
      pending: async (key, group) => (await client.xPending(key, group)).pending,
      send: (...words) => client.sendCommand(words),
      drop: () => client.destroy(),
    }
  },
}

/** The checks of one protocol share a stream, and run in this order. */
function checks(library, protocol) {
  const key = `${library}-${randomBytes(4).toString('hex')}`
  const connect = (node) => LIBRARIES[library](`redis://${NODES[node % NODES.length]}`, protocol)
  let writer, reader, ids

  // Both libraries send a command without waiting for the responses to earlier ones.
  async function pipeline() {
    ;[writer, reader] = await Promise.all([0, 1].map(connect))
    const numbers = Array.from({ length: PIPELINED }, (_, number) => String(number))
    ids = await Promise.all(numbers.map((number) => writer.add(key, '*', number)))
    expect('entries', await reader.range(key), ids.map((id, number) => [id, String(number)]))
    return PIPELINED
  }

  // Of three consumers, the last goes away without acknowledging.
  async function group() {
    await writer.create(key, 'workers')
    for (const [turn, name] of ['ann', 'bob', 'eve'].entries()) {
      const consumer = await connect(turn)
      const taken = await consumer.take(key, 'workers', name)
      expect(`the entries of ${name}`, taken, ids.slice(10 * turn, 10 * turn + 10))
      if (name !== 'eve') expect('acknowledged', await consumer.ack(key, 'workers', taken), 10)
      consumer.drop()
    }

    expect('pending', await reader.pending(key, 'workers'), 10)
    expect('claimed', await reader.claim(key, 'workers', 'ann'), ids.slice(20, 30))
    expect('acknowledged', await reader.ack(key, 'workers', ids.slice(0, 30)), 10)
    expect('pending', await reader.pending(key, 'workers'), 0)
    return 30
  }

  async function block() {
    const waiting = reader.read(key, ids.at(-1), 60_000)
    expect('a read that times out', await writer.read(key, '$', 50), [])
    const id = await writer.add(key, '*', 'late')
    expect('woken', await waiting, [id])
    return 2
  }

  async function errors() {
    const calls = {
      'BUSYGROUP Consumer Group name already exists': () => reader.create(key, 'workers'),
      'NOGROUP No such key': () => reader.take(key, 'absent', 'ann'),
      'ERR The ID specified in XADD is equal or smaller': () => reader.add(key, '1-1', 'old'),
      'ERR unknown command': () => reader.send('XFLY'),
    }
    for (const [start, call] of Object.entries(calls)) {
      const error = await call().catch((thrown) => thrown)
      expect('an error', [error instanceof reader.errorClass, error?.message?.slice(0, start.length)], [true, start])
    }
    expect('DEL', await reader.send('DEL', key), 1)
    return Object.keys(calls).length
  }

  return Object.fromEntries([pipeline, group, block, errors].map((check) => [`resp${protocol}-${check.name}`, check]))
}

const library = process.argv[2]
const version = require('./package.json').dependencies[library.replace('node-', '')]
run(`${library} ${version}`, { ...checks(library, 2), ...checks(library, 3) })
