-- The cjson, cmsgpack and struct libraries. Redis 7.0 passes this file too.
local function fails(message, ...)
  local ok, got = pcall(...)
  assert(not ok and got:find(message, 1, true), message)
end
local function all(...) return table.concat({...}, " ") end

for _, text in ipairs {'{}', '[1,-0.5,1e+14,null,true]', '{"a":[{"b":"["},[false]]}', [["\"\/\n\u0000"]]} do
  assert(cjson.encode(cjson.decode(text)) == text, text)
end
assert(cjson.decode [[ "\u00e9\ud83d\ude00" ]] == "é😀" and cjson.decode "null" == cjson.null)
assert(cjson.encode {[3] = 1} == "[null,null,1]" and cjson.encode {[0] = 1} == '{"0":1}')
fails("Expected value but found T_ARR_END at character 4", cjson.decode, "[1,]")
fails("invalid unicode escape code", cjson.decode, [["\ud83d"]])
fails("too many nested data structures (1001)", cjson.decode, ("["):rep(2000))
fails("excessively sparse array", cjson.encode, {[11] = 1})
fails("must not be NaN or Inf", cjson.encode, 1 / 0)
local cycle = {}
cycle[1] = cycle
fails("excessive nesting (1001)", cjson.encode, cycle)
cjson.encode_sparse_array(true)
assert(cjson.encode {[11] = 1} == '{"11":1}' and not cjson.encode_sparse_array("off"))

for value, packed in pairs {
  [127] = "\127", [128] = "\204\128", [256] = "\205\1\0", [2^32] = "\207\0\0\0\1\0\0\0\0", [-32] = "\224",
  [-128] = "\208\128", [-129] = "\209\255\127", [0.5] = "\202\63\0\0\0", [true] = "\195", a = "\161a",
} do
  assert(cmsgpack.pack(value) == packed and cmsgpack.unpack(packed) == value, packed)
end
assert(cmsgpack.pack({a = {1, {}}}, nil) == "\129\161a\146\1\144\192")
assert(cmsgpack.unpack("\222\0\1\161a\147\1\192\3").a[3] == 3)
assert(cmsgpack.pack(cycle) == ("\145"):rep(16) .. "\192")
assert(all(cmsgpack.unpack_one("\1\2")) == "1 1" and all(cmsgpack.unpack_limit("\1\2\3", 5, 1)) == "-1 2 3")
fails("Missing bytes", cmsgpack.unpack, "\221\127\255\255\255")

assert(struct.pack(">h<I3sxc2", -2, 1, "a", "bcd") == "\255\254\1\0\0a\0\0bc" and struct.size("!4bd") == 12)
assert(all(struct.unpack("Bc0dsi3", struct.pack("Bc0dsi3", 2, "ab", 0.1, "c", -5))) == "ab 0.1 c -5 17")
fails("data string too short", struct.unpack, "i", "abc")
