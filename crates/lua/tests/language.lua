-- The language and the basic functions. This file also passes under the reference Lua 5.1.
local function show(...)
  local text = ""
  for i = 1, select("#", ...) do text = text .. (i > 1 and " " or "") .. tostring((select(i, ...))) end
  return text
end
local function check(expected, ...)
  if show(...) ~= expected then error("got " .. show(...), 2) end
end

-- Numbers are doubles.
local zero, big = 0, 2 ^ 53
check("7 -4 512 0.5 2 -2 1.5", 1 + 2 * 3, -2 ^ 2, 2 ^ 3 ^ 2, 2 ^ -1, -7 % 3, 7 % -3, 5.5 % 2)
check("-0 -0 -inf true true", -zero, zero * -1, 1 / -zero, -zero == zero, big + 1 == big)
check("99999999999999 1e+14 0.33333333333333 0.0001 1e-05", 1e14 - 1, 1e14, 1 / 3, 1e-4, 1e-5)
check("8.1129638414607e+31 false false", big * big, zero / zero == zero / zero, zero / zero <= 1)
check("26 12 nil nil 255 35", " 0x10 " + "1e1", 1 .. 2, tonumber("1x"), tonumber(""), tonumber("ff", 16), tonumber("z", 36))
check("nil 2 false 3 true true", nil and 1, false or 2, not 0, 1 and nil or 3, "a" < "ab", 2 >= 1.5)
check("A1\n\\ ]]x", "\0651\10\92", --[[ a comment ]] [=[
]]x]=])

-- Lists of values are cut and padded.
local function rest(_, ...) return ... end
check("2 2 3", rest(1, 2, 3), rest(1, 2, 3))
check("nil 3 c", (rest()), #{ 1, rest(1, 2, 3) }, select(-1, "a", "b", "c"))
check("2 nil 4", unpack({ 1, 2, nil, 4 }, 2))
local t, i, missing = rest(0, {}, 1)
t[i], i, t[i + 1] = "a", 5, "b", "extra"
check("a b 5 nil", t[1], t[2], i, missing)

-- Each iteration has its own variables, however it ends.
local made = {}
for n = 1, 2, 0.5 do made[#made + 1] = function() n = n + 1 return n end end
repeat local n = #made; made[n + 1] = function() return function() return n end end until n == 4
while true do local n = "break"; made[6] = function() return n end; break end
pcall(function() local n = "error"; made[7] = function() return n end; error() end)
collectgarbage()
check("2 3 2.5 3 4 break error", made[1](), made[1](), made[2](), made[4]()(), made[5]()(), made[6](), made[7]())
local function count_down(n) if n == 0 then return "done" end return count_down(n - 1) end
check("done", count_down(21000))

-- Tables can be filled backwards, and cleared during a traversal.
t, i = { [zero] = 0 }, 0
for n = 100, 1, -1 do t[n], t["k" .. n] = n, n end
check("100 7 0", #t, t.k7, t[-zero])
for key, value in pairs(t) do t[key], i = nil, i + value end
check("10100 0 nil", i, #t, next(t))

local meta = {}
local a, b = setmetatable({ n = 1 }, meta), setmetatable({ n = 2 }, meta)
for _, event in ipairs { "add", "sub", "mul", "div", "mod", "pow", "unm", "eq" } do
  meta["__" .. event] = function() return event end
end
function meta.__lt(x, y) return x.n < y.n end
function meta.__concat(x, y) return "(" .. show(x, y) .. ")" end
function meta:__tostring() return "o" .. self.n end
function meta:__newindex(key, value) rawset(self, key, 2 * value) end
meta.__call, meta.__index, meta.__metatable = rest, setmetatable({}, { __index = rest }), "locked"
a.x = 4
check("add sub mul div mod pow unm", a + 1, 1 - a, a * b, a / 1, "x" % a, a ^ 1, -a)
check("true false false true true false", a == b, a ~= b, rawequal(a, b), a < b, a <= b, a >= b)
check("12(o1 (o2 34)) 8 y nil locked 5 6", 1 .. 2 .. a .. b .. 3 .. 4, a.x, a.y, rawget(a, "y"), getmetatable(a), a(5, 6))
check("true false o1", pcall(pcall, error, a))
check("false nil", xpcall(error, type))

for source, expected in pairs {
  ["local x\nreturn x.y"] = "2: attempt to index local 'x' (a nil value)",
  ["local x = {} x.y.z = 1"] = "1: attempt to index field 'y' (a nil value)",
  ["local x; (function() x() end)()"] = "1: attempt to call upvalue 'x' (a nil value)",
  ["('x'):y()"] = "1: attempt to call method 'y' (a nil value)",
  ["return 1 + type"] = "1: attempt to perform arithmetic on global 'type' (a function value)",
  ["local x = {} return 1 .. x .. 2"] = "1: attempt to concatenate local 'x' (a table value)",
  ["return #1"] = "1: attempt to get length of a number value",
  ["return 1 > '2'"] = "1: attempt to compare string with number",
  ["return { [nil] = 1 }"] = "1: table index is nil",
  ["for i = 1, {} do end"] = "1: 'for' limit must be a number",
  ["pairs()"] = "1: bad argument #1 to 'pairs' (table expected, got no value)",
  ["local function f() error('up', 2) end\r\nf()"] = "2: up",
  ["local function f() f() end f()"] = "1: stack overflow",
  ["local t = {} t.__index = t return setmetatable(t, t).x"] = "1: loop in gettable",
  ["unpack({}, 1, 8000)"] = "1: too many results to unpack",
  ["if x then\n"] = "2: 'end' expected (to close 'if' at line 1) near '<eof>'",
  ["x y"] = "1: '=' expected near 'y'",
  ["return 1x"] = "1: malformed number near '1x'",
  ["return 'x\n"] = "1: unfinished string near ''x'",
  ["break"] = "1: no loop to break near '<eof>'",
} do
  local chunk, message = loadstring(source, "=s")
  check("s:" .. expected, message or select(2, pcall(chunk)))
end
