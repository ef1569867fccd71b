// Bottleneck after a client has died with many jobs, as a program of run.py: bottleneck.mjs PORT DIRECTORY
import assert from 'node:assert/strict'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import Bottleneck from 'bottleneck'
import { Redis } from 'ioredis'

const [port, directory] = process.argv.slice(2)
const address = { host: '127.0.0.1', port: Number(port) }
const JOBS = Number(process.env.JOBS ?? 100000)
const LIVE_JOBS = Number(process.env.LIVE_JOBS ?? 30000)
const JOBS_PER_COMMAND = 1000

const report = (error) => console.log(`Bottleneck: ${error.message}`)
const randomId = () => Math.random().toString(36).slice(2)
const redis = new Redis(address).on('error', report)

async function startLimiter(clientOptions) {
  const limiter = new Bottleneck({ id: 'old', datastore: 'ioredis', clientOptions })
  limiter.on('error', report)
  await limiter.ready()
  return limiter
}
const limiter = await startLimiter(address)

// Writes what schedule() would have written for running jobs, and returns their ids.
const deadClient = randomId()
async function addJobs(length) {
  const ids = Array.from({ length }, randomId)
  await redis.hset('b_old_job_weights', ...ids.flatMap((id) => [id, 1]))
  await redis.hset('b_old_job_clients', ...ids.flatMap((id) => [id, deadClient]))
  await redis.hincrby('b_old_settings', 'running', length)
  return ids
}

const lastingJobs = []
while (lastingJobs.length < LIVE_JOBS) lastingJobs.push(...(await addJobs(JOBS_PER_COMMAND)))
for (let count = 0; count < JOBS; count += JOBS_PER_COMMAND) {
  const ids = await addJobs(JOBS_PER_COMMAND)
  await redis.zadd('expirations', ...ids.flatMap((id) => [count, id]))
}
// The limiter's heartbeat must not see the expirations before they are complete.
await redis.rename('expirations', 'b_old_job_expirations')

// All nodes meet the backlog at once. A limiter whose start fails would never recover.
const startedAt = Date.now()
const nodes = readFileSync(join(directory, 'nodes'), 'utf8').split('\n')
await Promise.all(nodes.map((node) => startLimiter({ ...address, port: Number(node.split(':')[1]) })))
assert.equal(await limiter.running(), lastingJobs.length)
console.log(`Bottleneck: released ${JOBS} jobs in ${Date.now() - startedAt} ms`)
// Limiters remove the registration of one that has waited for more than `clientTimeout`.
await redis.del('b_old_client_last_seen')
assert.equal(await limiter.schedule(async () => 'done'), 'done')
writeFileSync(join(directory, `warm-${process.pid}`), '')

while (!existsSync(join(directory, 'killed'))) await sleep(20)
let remaining
while (!(remaining = await redis.hkeys('b_old_job_clients').catch(report))) await sleep(50)
assert.deepEqual(new Set(remaining), new Set(lastingJobs))
process.exit(0)
