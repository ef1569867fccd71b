-- Wraps the functions of Lua that trust their arguments, or can pass over its memory many times in
-- one call. `globals.rs` has the whole list, and passes these three.
local spend, weigh, readable = ...
local error, pcall, select, tonumber, type, unpack = error, pcall, select, tonumber, type, unpack
local gsub, sort = string.gsub, table.sort

local function caught(ok, ...)
  if ok then return ok, ... end
  return ok, readable((...))
end

function _G.pcall(...)
  return caught(pcall(...))
end

-- Lua's own calls the handler where the error arose. Within a hook, no hook would reach it.
local function handled(handler, ok, ...)
  if ok then return ok, ... end
  return ok, (select(2, caught(pcall(handler, readable((...))))))
end

function _G.xpcall(action, handler)
  return handled(handler, pcall(action))
end

-- Lua cuts numbers to 32 bits without a word.
local function fits(number)
  return number >= -2 ^ 31 and number < 2 ^ 31
end

local function size(list)
  return type(list) == 'table' and #list or 0
end

-- When its count of the values overflows, Lua's own ends the process.
function _G.unpack(list, ...)
  local from, to = ...
  from, to = tonumber(from) or 1, tonumber(to) or size(list)
  if not (fits(from) and fits(to) and to - from < 8000) then
    error('too many results to unpack', 2)
  end
  return unpack(list, ...)
end

-- Without a function, Lua's own compares where no hook reaches it.
function table.sort(list, before)
  return sort(list, before or function(a, b) return a < b end)
end

-- Passes the arguments of a function through `check`. Its errors still name it, and the line.
local function guard(library, name, check)
  local own = library[name]
  local function returned(ok, ...)
    if ok then return ... end
    error((gsub(readable((...)), "to '%?'", "to '" .. name .. "'", 1)), 3)
  end
  library[name] = function(...) return returned(pcall(own, check(...))) end
end

-- These two move all places up to the size, which is millions for some tables of 30 elements.
guard(table, 'insert', function(list, ...)
  local place = select('#', ...) == 2 and tonumber((...))
  if place then
    if not (fits(place) and place >= 1) then
      error("bad argument #2 to 'insert' (position out of bounds)", 3)
    end
    spend((size(list) - place) / 2)
  end
  return list, ...
end)

guard(table, 'remove', function(list, place)
  local first = tonumber(place)
  if first then spend((size(list) - (fits(first) and first or 0)) / 2) end
  return list, place
end)

-- It also counts up to the number if the text is empty.
guard(string, 'rep', function(text, times)
  return text, text == '' and tonumber(times) and 0 or times
end)

-- Each of their thousands of arguments may be the same long text, which they read as a number.
local function weighed(...)
  weigh(...)
  return ...
end
guard(string, 'format', weighed)
guard(string, 'char', weighed)
guard(math, 'max', weighed)
guard(math, 'min', weighed)

-- For `patterns.rs`.
return function(list, key)
  return list[key]
end, function(action, first, second)
  return function() return action(first, second) end
end
