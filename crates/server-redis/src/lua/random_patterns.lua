-- For tests: calls the four functions of patterns with random arguments, and returns a line with
-- the results for each text and pattern.
local seed, lines = SEED, {}
local function pick(list)
    seed = seed * 16807 % 2147483647
    return list[seed % #list + 1]
end
local function join(list, counts)
    local text = ''
    for _ = 1, pick(counts) do text = text .. pick(list) end
    return text
end
local bytes = {'a', 'a', 'a', 'a', 'b', 'b', ' ', ' ', '(', ')', '1', 'A', '\0', '\v', '\200', '-', ']'}
local usual = {'a', 'b', '.', 'a*', 'a-', 'a+', 'a?', '.-', '.*', '%s*', '%s-', '[ab]*', '[^a]+',
    '[^b]-', '(a*)', '(.-)', '(%w+)', '()', '$', '%S+'}
local odd = {'a', '.', '(', ')', '(.)', '()', '*', '+', '-', '?', '^', '$', '%', '[', ']', '[^', '%1',
    '%2', '%0', '%b()', '%baa', '%b', '%f[%w]', '%f[%z]', '%f[^a]', '%f', '%a', '%c', '%d', '%l', '%p',
    '%u', '%x', '%Z', '%W', '%(', '%]', '[a-]', '[ -a]', '[]]', '[%]-a]', '[a-%]]', '[%s1]', '\0', '.*'}
local templates = {'', 'x', '%0', '%1', '%2', '%%', '%', '%a'}
local withs = {{a = 'A', b = false, [1] = 2, [' '] = {}}, 7, true,
    function(first, second) return second end, function(...) return select('#', ...) end}
local numbers = {1, 1, 2, 3, 0, -1, -3, 99, -99, '2', 2.9, 'x', false}
local function note(...)
    local parts = {...}
    for at = 1, select('#', ...) do parts[at] = type(parts[at]) .. ' ' .. tostring(parts[at]) end
    lines[#lines] = lines[#lines] .. ' | ' .. table.concat(parts, ',')
end
for _ = 1, 1500 do
    local text = pick({0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1}) == 1 and 121 or join(bytes, {0, 2, 5, 9, 14})
    local pattern = pick({'', '', '^'}) .. join(pick({usual, odd}), {0, 1, 2, 2, 3, 3, 4, 5})
    local number, plain = pick({false, true}) and pick(numbers) or nil, pick({false, false, true})
    local with = pick({false, true}) and join(templates, {1, 2, 3}) or pick(withs)
    lines[#lines + 1] = string.format('%q %q %s', text, pattern, tostring(number))
    for _, call in ipairs({
        function() note(string.find(text, pattern, number, plain)) end,
        function() note(tostring(text):match(pattern, number)) end,
        function() for a, b, c in string.gmatch(text, pattern) do note(a, b, c) end end,
        function() note(string.gsub(text, pattern, with, number)) end,
    }) do note(pcall(call)) end
end
note(pcall(function() string.find() end))
note(pcall(function() string.match('a', {}) end))
note(pcall(function() string.match('a', ('()'):rep(33)) end))
return lines
