-- The string, table, math and bit libraries. Redis 7.0 passes this file too.
local function fails(message, ...)
  local ok, got = pcall(...)
  assert(not ok and got:find(message, 1, true), message)
end
local function all(...) return table.concat({...}, " ") end

assert(all(("hello"):sub(2, -2), ("hello"):sub(-9, 1), ("abc"):byte(-2, 9)) == "ell h 98 99")
assert(all(("aB"):upper(), ("aB"):lower(), ("aB"):reverse(), ("ab"):rep(2)) == "AB ab Ba abab")
fails("invalid value", string.char, 256)

for _, case in ipairs {
  {"key = 12", "(%a+)%s*=%s*(%d+)", "1 8 key 12"}, {"aaab", "a-b", "1 4"}, {"aaa", "^(a*)(a+)$", "1 3 aa a"},
  {"f(a(b))c", "%b()", "2 7"}, {"ab cd", "%f[%w]c()", "4 4 5"}, {"x'y'", "(['\"]).-%1", "2 4 '"},
  {"a]-", "[]-]+", "2 3"}, {"ab", "a?ab", "1 2"}, {"ab", "^b", ""}, {"a\0", "%z", "2 2"}, {"aab", "ab", "2 3"},
} do
  assert(all(case[1]:find(case[2])) == case[3], case[2])
end
assert(all(("a.b."):find(".", 3, true)) == "4 4" and ("ab"):match(".", -1) == "b")
fails("missing ']'", string.match, "a", "[a")
fails("unfinished capture", string.match, "a", "(a")
fails("invalid capture index", string.match, "a", "(a%1)")
fails("too many captures", string.match, "a", ("()"):rep(33))
assert(all(("abc"):gsub("b*", "-")) == "-a--c- 4" and all(("aa"):gsub("^a", "%0%%")) == "a%a 1")
assert(("abc"):gsub(".", {a = 1, b = false}) == "1bc" and ("abc"):gsub(".", string.upper, 2) == "ABc")
local pair = ("a=1,b=2"):gmatch("(%a)=(%d)")
assert(all(pair()) == "a 1" and all(pair()) == "b 2" and not pair())

assert(("%5d|%-3d|%+.3d|%#06x|%o|%c|%%"):format(-1, 2, 3, 255, 8, 65) == "   -1|2  |+003|0x00ff|10|A|%")
assert(("%.0f %06.2f %E %g %g %#.3g"):format(2.5, -1, 1, 1e6, 1e-4, 1) == "2 -01.00 1.000000E+00 1e+06 0.0001 1.00")
assert(("%3.1s%q"):format("ab", '"\0\n') == '  a"\\"\\000\\\n"')
fails("too long", string.format, "%100d", 1)

local list = {3, 1}
table.insert(list, 2)
table.insert(list, 1, 4)
assert(table.remove(list, 2) == 3 and table.concat(list, ",") == "4,1,2" and table.maxn {[7.5] = 1} == 7.5)
for i = 1, 100 do list[i] = i * 37 % 101 end
table.sort(list)
table.foreachi(list, function(i, value) assert(value == i) end)
table.sort(list, function(a, b) return a > b end)
table.foreach(list, function(i, value) assert(value == 101 - i) end)
fails("at index 2", table.concat, {1, {}})

assert(all(math.floor(-1.5), math.ceil(1.2), math.max(1, 3, 2), math.fmod(-7, 3), math.modf(1.5)) == "-2 2 3 -1 1 0.5")
math.randomseed(0)
assert(all(math.random(), math.random(100), math.random(-5, 5)) == "0.17082803611217 75 -4")
assert(all(bit.tobit(2^32 - 1), bit.bor(1, 2, 4), bit.arshift(-8, 33), bit.tohex(-2, -3)) == "-1 7 -4 FFE")
