// Sessions, locks and rate limits of Node.js libraries for Redis: libraries.mjs REDIS_URL
import { readFileSync } from 'node:fs'
import { isDeepStrictEqual, promisify } from 'node:util'
import KeyvRedis from '@keyv/redis'
import { RedisStore } from 'connect-redis'
import Redis from 'ioredis'
import Keyv from 'keyv'
import { RedisStore as LimitStore } from 'rate-limit-redis'
import { RateLimiterRedis } from 'rate-limiter-flexible'
import { createClient } from 'redis'
import Redlock from 'redlock'

const url = process.argv[2]
// Longer than any run, so that nothing expires on a slow machine.
const HOUR_S = 3600
const HOUR_MS = HOUR_S * 1000
let failures = 0

// Only a library that waits for ever reaches this deadline.
const late = () =>
  new Promise((_, fail) => setTimeout(() => fail(new Error('no answer in 5 minutes')), 300_000).unref())

async function check(what, action, wanted) {
  let got
  try {
    got = await Promise.race([action(), late()])
  } catch (error) {
    got = `${error}`
  }
  if (isDeepStrictEqual(got, wanted)) return
  failures += 1
  console.log(`${what}: ${JSON.stringify(got)}, not ${JSON.stringify(wanted)}`)
}

const client = await createClient({ url }).on('error', console.log).connect()
const io = new Redis(url)
await client.flushDb()

const store = new RedisStore({ client, prefix: 'sess:', ttl: HOUR_S })
const call = (method, ...args) => promisify(store[method].bind(store))(...args)
await check('connect-redis', async () => {
  await call('set', 'a', { cookie: { maxAge: null }, user: 'alice' })
  const session = await call('get', 'a')
  await call('touch', 'a', session)
  await call('set', 'b', { cookie: {} })
  const found = [session.user, (await call('ids')).sort(), (await call('all')).length]
  await call('destroy', 'a')
  found.push((await call('get', 'a')) ?? 'gone')
  await call('clear')
  return [...found, await call('length')]
}, ['alice', ['a', 'b'], 2, 'gone', 0])

await check('ioredis: transaction', async () => {
  const answers = await io.multi().set('x', 'é', 'EX', HOUR_S).get('x').ttl('x').exec()
  const [set, value, ttl] = answers.map(([error, answer]) => error ?? answer)
  return [set, value, ttl > 0 && ttl <= HOUR_S]
}, ['OK', 'é', true])
await check('hashes of both', async () => {
  await io.hset('hash', { a: 1 })
  return [await io.hgetall('hash'), { ...(await client.hGetAll('hash')) }]
}, [{ a: '1' }, { a: '1' }])
await check('ioredis: scanStream', async () => {
  await Promise.all(Array.from({ length: 50 }, (_, at) => io.set(`scan:${at}`, at)))
  const names = new Set()
  for await (const some of io.scanStream({ match: 'scan:*' })) some.forEach((it) => names.add(it))
  return names.size
}, 50)
await check('one GETDEL of 20 wins', async () => {
  await client.set('code', 'value')
  const answers = await Promise.all(Array.from({ length: 20 }, () => io.getdel('code')))
  return answers.filter(Boolean).length
}, 1)
await check('redlock', async () => {
  const redlock = new Redlock([io], { retryCount: 0 })
  redlock.on('error', () => {})
  const lock = await redlock.acquire(['one', 'two'], HOUR_MS)
  const second = await redlock.acquire(['one'], HOUR_MS).then(() => 'got it', () => 'refused')
  await (await lock.extend(2 * HOUR_MS)).release()
  await (await redlock.acquire(['one'], HOUR_MS)).release()
  return second
}, 'refused')
await check('rate-limiter-flexible', async () => {
  const limiter = new RateLimiterRedis({ storeClient: io, points: 5, duration: HOUR_S })
  const calls = Array.from({ length: 20 }, () => limiter.consume('10.0.0.1'))
  const results = await Promise.allSettled(calls)
  return results.filter(({ status }) => status === 'fulfilled').length
}, 5)
await check('rate-limit-redis', async () => {
  const limits = new LimitStore({ sendCommand: (...words) => client.sendCommand(words) })
  limits.init({ windowMs: HOUR_MS })
  const calls = Array.from({ length: 20 }, () => limits.increment('10.0.0.1'))
  const hits = (await Promise.all(calls)).map(({ totalHits }) => totalHits)
  return [Math.max(...hits), new Set(hits).size]
}, [20, 20])
await check('keyv', async () => {
  const keyv = new Keyv({ store: new KeyvRedis(url), namespace: 'app' })
  await keyv.set('a', { b: 1 }, HOUR_MS)
  const found = [await keyv.get('a'), await keyv.has('a'), await keyv.delete('a')]
  found.push((await keyv.get('a')) ?? 'gone')
  await keyv.clear()
  await keyv.disconnect()
  return found
}, [{ b: 1 }, true, true, 'gone'])

const version = (name) =>
  JSON.parse(readFileSync(new URL(`node_modules/${name}/package.json`, import.meta.url))).version
const names = ['connect-redis', 'ioredis', 'redis', 'redlock', 'rate-limiter-flexible', 'rate-limit-redis', '@keyv/redis']
console.log('Node.js:', names.map((name) => `${name} ${version(name)}`).join(', '))
if (failures) console.log(`${failures} checks failed`)
process.exit(failures ? 1 : 0)
