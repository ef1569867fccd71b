-- Wraps the built-in functions that don't validate their arguments, or that can do unbounded work
-- in one call. A debug hook enforces a script's budget, but can't interrupt a built-in function.
-- `install_wrappers` in `globals.rs` runs this file, and passes the three Rust functions below.
local spend_steps, charge_for_values, convert_error = ...
local error, pcall, select, tonumber, type, unpack = error, pcall, select, tonumber, type, unpack
local gsub, sort = string.gsub, table.sort

-- Passes on the results of `pcall`. `convert_error` raises again if the budget is exhausted.
local function finish_pcall(ok, ...)
  if ok then return ok, ... end
  return ok, convert_error((...))
end

function _G.pcall(...)
  return finish_pcall(pcall(...))
end

-- The built-in `xpcall` runs the handler where the error was raised. That may be inside the hook,
-- where no budget is enforced. So run the handler after the stack has unwound.
local function finish_xpcall(handler, ok, ...)
  if ok then return ok, ... end
  return ok, (select(2, finish_pcall(pcall(handler, convert_error((...))))))
end

function _G.xpcall(action, handler)
  return finish_xpcall(handler, pcall(action))
end

-- Built-in functions silently truncate integer arguments to 32 bits.
local function fits_int32(number)
  return number >= -2 ^ 31 and number < 2 ^ 31
end

local function size(list)
  return type(list) == 'table' and #list or 0
end

-- The built-in `unpack` crashes the process if its count of values overflows. Lua's stack holds
-- 8000 values.
function _G.unpack(list, ...)
  local from, to = ...
  from, to = tonumber(from) or 1, tonumber(to) or size(list)
  if not (fits_int32(from) and fits_int32(to) and to - from < 8000) then
    error('too many results to unpack', 2)
  end
  return unpack(list, ...)
end

-- Always pass a comparison function, because the hook can't interrupt the built-in comparison.
function table.sort(list, is_less)
  return sort(list, is_less or function(a, b) return a < b end)
end

-- Replaces `library[name]` with a function that first passes its arguments through `check`.
-- Errors still contain the function's name and the script's line.
local function wrap_builtin(library, name, check)
  local builtin = library[name]
  local function return_or_raise(ok, ...)
    if ok then return ... end
    error((gsub(convert_error((...)), "to '%?'", "to '" .. name .. "'", 1)), 3)
  end
  library[name] = function(...) return return_or_raise(pcall(builtin, check(...))) end
end

-- `insert` and `remove` shift every element up to `#list`. That length can be in the millions for
-- a sparse table of 30 elements, so charge for the shift first.
wrap_builtin(table, 'insert', function(list, ...)
  local position = select('#', ...) == 2 and tonumber((...))
  if position then
    if not (fits_int32(position) and position >= 1) then
      error("bad argument #2 to 'insert' (position out of bounds)", 3)
    end
    spend_steps((size(list) - position) / 2)
  end
  return list, ...
end)

wrap_builtin(table, 'remove', function(list, position)
  local first = tonumber(position)
  if first then spend_steps((size(list) - (fits_int32(first) and first or 0)) / 2) end
  return list, position
end)

-- The built-in `rep` loops `times` times even for an empty string, so pass 0 in that case.
wrap_builtin(string, 'rep', function(text, times)
  return text, text == '' and tonumber(times) and 0 or times
end)

-- The functions below accept thousands of arguments. Each may be the same long string, which is
-- parsed as a number every time.
local function charge_arguments(...)
  charge_for_values(...)
  return ...
end
wrap_builtin(string, 'format', charge_arguments)
wrap_builtin(string, 'char', charge_arguments)
wrap_builtin(math, 'max', charge_arguments)
wrap_builtin(math, 'min', charge_arguments)

-- The functions `index` and `bind` of `Patterns` in `patterns.rs`.
return function(list, key)
  return list[key]
end, function(action, first, second)
  return function() return action(first, second) end
end
