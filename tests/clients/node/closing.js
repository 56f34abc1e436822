// nats.js for `run --closing`: the work of by_nats in python/closing.py.
'use strict'

const { randomInt } = require('node:crypto')
const { readFileSync } = require('node:fs')
const { createInterface } = require('node:readline')
const { jetstream, jetstreamManager } = require('@nats-io/jetstream')
const { Kvm } = require('@nats-io/kv')
const { connect, nkeyAuthenticator } = require('@nats-io/transport-node')
const { expect } = require('./report.js')

const { FLOTILLA_NATS: servers, FLOTILLA_INBOX: inboxPrefix } = process.env
const { FLOTILLA_USER: user, FLOTILLA_PASSWORD: pass, FLOTILLA_CA: caFile } = process.env
const PATIENTLY = { timeout: 20_000 }

const newId = () => `${randomInt(10 ** 12)}`

function login() {
  const { FLOTILLA_NATS_TOKEN: token, FLOTILLA_NATS_SEED: seedFile } = process.env
  if (seedFile) return { authenticator: nkeyAuthenticator(readFileSync(seedFile)) }
  return token ? { token } : { user, pass }
}

async function main() {
  const client = await connect({ servers, ...login(), inboxPrefix, tls: caFile ? { caFile } : null, reconnect: false })
  const [js, manager] = [jetstream(client, PATIENTLY), await jetstreamManager(client, PATIENTLY)]

  client.subscribe(`${user}.ask`, { callback: (_error, request) => request.respond() })
  const events = client.subscribe(`${user}.events.>`)[Symbol.asyncIterator]()
  await manager.streams.add({ name: user, subjects: [`${user}.jobs.*`] })
  await manager.consumers.add(user, { durable_name: user, ack_policy: 'explicit' })
  const jobs = await js.consumers.get(user, user)
  const bucket = await new Kvm(js).create(user)
  const watcher = (await bucket.watch())[Symbol.asyncIterator]()

  for await (const _ of createInterface({ input: process.stdin })) {
    await client.request(`${user}.ask`, '', PATIENTLY)
    for (let count = 0; count < 3; count++) {
      client.publish(`${user}.events.${newId()}`)
      expect('the subscription has ended', (await events.next()).done, false)
      await js.publish(`${user}.jobs.${newId()}`)
      await (await jobs.next()).ackAck(PATIENTLY)
    }
    expect('the first job', (await (await js.consumers.get(user)).next()).seq, 1)

    const key = newId()
    await bucket.put(key, 'x')
    while ((await watcher.next()).value.key !== key);
    const keys = []
    for await (const listed of await bucket.keys()) keys.push(listed)
    expect('the key is listed', keys.includes(key), true)
    console.log('ok')
  }
  process.exit(0)
}

main()
