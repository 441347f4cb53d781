//! Library functions stay within the limits of a run, whatever their arguments.

use rayos_lua::{Run, RunLimits, Step, compile};

/// Runs a script, and checks that it pauses often.
fn outcome(source: &str, fuel: u64) -> String {
    let chunk = compile(source.as_bytes(), "s").unwrap();
    let limits = RunLimits {
        fuel,
        memory: 512 << 10,
    };
    let mut run = Run::new(chunk, limits, |lua| {
        Box::pin(async move {
            let main = lua.main().unwrap();
            format!("{:?}", lua.call(main, &[]).await)
        })
    });
    loop {
        let before = run.fuel_used();
        let step = run.resume(1000);
        assert!(run.fuel_used() - before < 100_000, "{source}");
        if let Step::Done(outcome) = step {
            return outcome;
        }
    }
}

#[test]
fn a_long_call_pauses_and_ends_at_a_limit() {
    let prelude = "local s, t = ('a'):rep(5e4), {} for i = 1, 16 do t = {t, t, t, t} end";
    let cases = "s:match('.*.*.*b') --> OutOfFuel
        s:match('%bab') --> OutOfFuel
        s:match('(.*)%1b') --> OutOfFuel
        s:match('[^' .. s:sub(-4000) .. ']') --> OutOfFuel
        s:match(('a?'):rep(1e4)) --> Thrown
        s:find(s:sub(3e4) .. 'b', 1, true) --> OutOfFuel
        s:gsub('', ('%0'):rep(1e4)) --> OutOfFuel
        s:gsub('', s) --> OutOfMemory
        local function f() ('ab'):gsub('.', function(c) return c == 'a' and s or f() end) end f() --> OutOfMemory
        s:rep(1e300) --> OutOfMemory
        s = ('0'):rep(1e4) string.format(('%d'):rep(12), s, s, s, s, s, s, s, s, s, s, s, s) --> Ok
        s:byte(1, -1) --> Thrown
        table.insert(t, -1e300, 1) --> OutOfFuel
        table.concat({s:byte(1, 99)}, s) --> OutOfMemory
        table.sort({s:byte(1, 99)}, function() return true end) --> Ok
        cjson.encode(t) --> OutOfFuel
        cjson.encode_sparse_array(false, 0) cjson.encode {[2^53] = 1} --> OutOf
        cjson.decode_max_depth(1e9) cjson.decode(('['):rep(1e5)) --> OutOfMemory
        cmsgpack.pack(t) --> OutOfFuel
        cmsgpack.unpack(string.char(145):rep(1e5)) --> OutOfMemory
        struct.pack(('x'):rep(2e5)) --> OutOfFuel";
    for case in cases.lines() {
        let (source, expected) = case.split_once(" --> ").unwrap();
        let outcome = outcome(&format!("{prelude} {source}"), 1_000_000);
        assert!(outcome.contains(expected), "{source}: {outcome}");
    }
}

#[test]
fn no_argument_causes_a_panic() {
    let source = "local values = {0/0, 1/0, -1/0, 0, -2^31, '', '%#099.99g%d', '!i0dc0', {1}}
        local function try(f)
            for _, a in ipairs(values) do for _, b in ipairs(values) do
                pcall(f, a) pcall(f, a, b)
                for _, c in ipairs(values) do pcall(f, a, b, c) end
            end end
        end
        for _, library in ipairs {string, table, math, bit, struct, cjson, cmsgpack} do
            -- These two would reach a limit, which ends the run.
            for name, f in pairs(library) do if name ~= 'rep' and name ~= 'insert' then try(f) end end
        end";
    assert_eq!(outcome(source, 200_000_000), "Ok(Nil)");
}
