-- Releases Bottleneck's oldest expired jobs, and returns their number.
local settings, weights, expirations, owners, load_by_owner = unpack(KEYS)
local now, count = unpack(ARGV)

local jobs = redis.call('ZRANGEBYSCORE', expirations, '-inf', '(' .. now, 'LIMIT', 0, count + 1)
table.remove(jobs)
if #jobs == 0 or redis.call('EXISTS', settings) == 0 then return 0 end

local job_weights = redis.call('HMGET', weights, unpack(jobs))
local job_owners = redis.call('HMGET', owners, unpack(jobs))
local freed_by_owner = {}
for index = 1, #jobs do
  local weight = tonumber(job_weights[index]) or 0
  local owner = job_owners[index]
  if weight > 0 then freed_by_owner[owner] = (freed_by_owner[owner] or 0) + weight end
end

redis.call('ZREMRANGEBYRANK', expirations, 0, #jobs - 1)
redis.call('HDEL', weights, unpack(jobs))
redis.call('HDEL', owners, unpack(jobs))
for owner, freed in pairs(freed_by_owner) do
  redis.call('HINCRBY', settings, 'running', -freed)
  redis.call('HINCRBY', settings, 'done', freed)
  if owner then redis.call('ZINCRBY', load_by_owner, -freed, owner) end
end
return #jobs
