// Bottleneck and connect-redis, as a program of run.py: apps.mjs PORT DIRECTORY
import assert from 'node:assert/strict'
import { existsSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import Bottleneck from 'bottleneck'
import { RedisStore } from 'connect-redis'
import { createClient } from 'redis'

const [port, directory] = process.argv.slice(2)
const address = { host: '127.0.0.1', port: Number(port) }
const ROUNDS = 5
const SESSIONS = 25000
// ioredis resends a script whose response was lost. That can cost each limiter one slot for good.
const CONCURRENT = 3

const report = (name) => (error) => console.log(`${name}: ${error.message}`)
const cold = new Set()

// Repeats a step until it has succeeded often enough after the kill.
async function repeat(name, step) {
  let [before, after] = [0, 0]
  cold.add(name)
  for (let number = 0; after < ROUNDS; number++) {
    const killed = existsSync(join(directory, 'killed'))
    try {
      await step(number)
      if (killed) after += 1
      else if (++before === ROUNDS) cold.delete(name)
    } catch (error) {
      if (before === 0) throw error
      report(name)(error)
    }
    await sleep(50)
  }
  console.log(`${name}: ${before} rounds before the kill, ${after} after`)
}

// The first limiter sends its scripts to the leader, and the second one subscribes there.
const limiters = [1, 2].map(() => {
  const shared = { id: 'jobs', maxConcurrent: CONCURRENT }
  const limiter = new Bottleneck({ ...shared, datastore: 'ioredis', clientOptions: address })
  limiter.on('error', report('Bottleneck'))
  return limiter
})
await Promise.all(limiters.map((it) => it.ready()))

let [running, runningMax] = [0, 0]
async function job() {
  runningMax = Math.max(runningMax, ++running)
  await sleep(100)
  running -= 1
}
const runJobs = (limiter) =>
  Promise.all(Array.from({ length: CONCURRENT }, () => limiter.schedule({ expiration: 20e3 }, job)))

const client = await createClient({ socket: address }).on('error', report('node-redis')).connect()
const store = new RedisStore({ client })
// The ids are as long as those of express-session.
const id = (number) => `${number}`.padStart(32, '0')
const save = (number) => store.set(id(number), { cookie: {}, number })
for (let first = 0; first < SESSIONS; first += 500) {
  await Promise.all(Array.from({ length: 500 }, (_, at) => save(first + at)))
}
assert.equal(await store.length(), SESSIONS)

// Whether each web session must exist. Sessions with an unknown outcome have no entry.
const expected = new Map(Array.from({ length: SESSIONS }, (_, number) => [number, true]))
const apps = Promise.all([
  ...limiters.map((it, at) => repeat(`Bottleneck ${at + 1}`, () => runJobs(it))),
  repeat('connect-redis', async (number) => {
    await save(SESSIONS + number)
    expected.set(SESSIONS + number, true).delete(number)
    await store.destroy(id(number))
    expected.set(number, false)
  }),
])
while (cold.size) await sleep(20)
writeFileSync(join(directory, `warm-${process.pid}`), '')
await apps

assert(runningMax <= CONCURRENT, `Bottleneck ran ${runningMax} jobs at once`)
const found = new Map((await store.all()).map((it) => [it.id, it.number]))
for (const [number, exists] of expected) {
  assert.equal(found.get(id(number)), exists ? number : undefined)
}
assert.equal(await store.length(), found.size)
await store.clear()
assert.equal(await store.length(), 0)
console.log(`connect-redis: counted, listed and cleared ${found.size} web sessions`)
process.exit(0)
