-- Releases the oldest expired acquisitions of Redisson's rate limiter, and returns their number.
local now, count = unpack(ARGV)
local interval, rate_type = unpack(redis.call('HMGET', KEYS[1], 'interval', 'type'))
local is_per_client = rate_type == '1'
local available = is_per_client and KEYS[3] or KEYS[2]
local acquisitions = is_per_client and KEYS[5] or KEYS[4]
if not interval or redis.call('EXISTS', available) == 0 then return 0 end

local expired =
  redis.call('ZRANGEBYSCORE', acquisitions, '-inf', now - interval, 'LIMIT', 0, count + 1)
table.remove(expired)
if #expired == 0 then return 0 end

-- An acquisition is a random id, followed by its number of permits.
local freed = 0
for _, acquisition in ipairs(expired) do
  freed = freed + select(2, struct.unpack('Bc0I', acquisition))
end

redis.call('INCRBY', available, freed)
redis.call('ZREMRANGEBYRANK', acquisitions, 0, #expired - 1)
return #expired
