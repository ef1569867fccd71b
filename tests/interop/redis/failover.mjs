// The part of failover.py for Node.js: REDIS_URL DIRECTORY ROUNDS ADDRESSES…
import dns from 'node:dns'
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { redisStorage } from '@better-auth/redis-storage'
import { RedisStore } from 'connect-redis'
import Redis from 'ioredis'
import { RateLimiterRedis } from 'rate-limiter-flexible'
import { createClient } from 'redis'
import Redlock from 'redlock'

const [url, directory, rounds, ...addresses] = process.argv.slice(2)
const POINTS = 20

// Resolve the host name to all nodes' addresses, in a different order each time.
const host = new URL(url).hostname
const { lookup } = dns
const ask = dns.promises.lookup
const resolve = () => {
  const places = addresses.map((address) => ({ address, family: 4, order: Math.random() }))
  return places.sort((one, other) => one.order - other.order)
}
dns.lookup = (name, options, done = options) => {
  if (name !== host) return lookup(name, options, done)
  const found = resolve()
  if (options.all) process.nextTick(done, null, found)
  else process.nextTick(done, null, found[0].address, 4)
}
dns.promises.lookup = async (name, options) => (name === host ? resolve()[0] : ask(name, options))

const problems = []
const killed = () => existsSync(join(directory, 'killed'))
const claim = (name) => writeFileSync(join(directory, name), '', { flag: 'wx' })
const quiet = (it) => it.on('error', () => {})

const client = await quiet(createClient({ url })).connect()
const io = quiet(new Redis(url))
const sessions = new RedisStore({ client, prefix: 'sess:', ttl: 600 })
const call = (method, ...args) => promisify(sessions[method].bind(sessions))(...args)
const storage = redisStorage({ client: quiet(new Redis(url)), keyPrefix: 'auth:' })
const redlock = quiet(new Redlock([io], { retryCount: 200, retryDelay: 50 }))
const limiter = new RateLimiterRedis({ storeClient: io, points: POINTS, duration: 3600 })
let passed = 0

// Each app writes data, and may verify it at the end.
const apps = {
  'connect-redis': [
    (number) => call('set', `${number}`, { cookie: {}, number }),
    async (number) => (await call('get', `${number}`))?.number,
  ],
  'node-redis': [
    (number) => client.set(`node:${number}`, number, { EX: 600 }),
    async (number) => Number(await client.get(`node:${number}`)),
  ],
  ioredis: [
    (number) => io.set(`io:${number}`, number, 'EX', 600),
    async (number) => Number(await io.get(`io:${number}`)),
  ],
  'better-auth': [
    (number) => storage.set(`${number}`, `${number}`, 600),
    async (number) => Number(await storage.get(`${number}`)),
  ],
  redlock: [
    async () => {
      const lock = await redlock.acquire(['lock'], 20000)
      claim('holder')
      rmSync(join(directory, 'holder'))
      await lock.release()
    },
  ],
  'ioredis GETDEL': [
    async (number) => {
      if (await io.getdel(`code:${number}`)) claim(`code-${number}`)
    },
  ],
  'rate-limiter-flexible': [
    async () => {
      try {
        await limiter.consume('10.0.0.1')
        passed += 1
      } catch (refused) {
        if (refused instanceof Error) throw refused
      }
    },
  ],
}

async function run(name, write, read) {
  const acknowledged = []
  let [sinceKill, gap, last] = [0, 0, performance.now()]
  for (let number = 1; sinceKill < rounds; number++) {
    try {
      await write(number)
    } catch (error) {
      if (error.code === 'EEXIST') return problems.push(`${name}: two have ${error.path}`)
      // The outcome is unknown.
      await sleep(10)
      continue
    }
    const now = performance.now()
    ;[gap, last] = [Math.max(gap, now - last), now]
    acknowledged.push(number)
    warm[name] = acknowledged.length >= rounds
    if (killed()) sinceKill += 1
  }
  console.log(`${name.padEnd(21)} ${acknowledged.length} acknowledged, longest gap ${(gap / 1000).toFixed(1)} s`)
  const missing = []
  for (const number of read ? acknowledged : []) if ((await read(number)) !== number) missing.push(number)
  if (missing.length) problems.push(`${name}: ${missing.length} are missing, such as ${missing[0]}`)
}

const warm = Object.fromEntries(Object.keys(apps).map((name) => [name, false]))
const running = Promise.all(Object.entries(apps).map(([name, app]) => run(name, ...app)))
while (!Object.values(warm).every(Boolean) && !problems.length) await sleep(20)
writeFileSync(join(directory, 'warm'), '')
await running
if (passed > POINTS) problems.push(`rate-limiter-flexible: ${passed} passed, not ${POINTS}`)

const version = (name) =>
  JSON.parse(readFileSync(new URL(`node_modules/${name}/package.json`, import.meta.url))).version
const names = ['connect-redis', 'redis', 'ioredis', 'better-auth', 'redlock', 'rate-limiter-flexible']
console.log('Node.js:', names.map((name) => `${name} ${version(name)}`).join(', '))
problems.forEach((problem) => console.log(problem))
process.exit(problems.length ? 1 : 0)
