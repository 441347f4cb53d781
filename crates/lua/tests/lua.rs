//! Runs the scripts in this directory, and hostile ones.

use rayos_lua::{
    Args, Field, LUA_NATIVE_DEPTH_MAX, Library, Lua, LuaError, Result, Run, RunLimits, Step, Value,
    compile,
};
use std::{fs, thread};

const TIGHT: RunLimits = RunLimits {
    fuel: 2_000_000,
    memory: 1 << 20,
};
const AMPLE: RunLimits = RunLimits {
    fuel: 200_000_000,
    memory: 32 << 20,
};

static HOST: Library = Library(&[Field::future("upper", |lua, args| {
    Box::pin(upper(lua, args))
})]);

async fn upper(lua: &mut Lua, args: Args) -> Result<usize> {
    let request = lua.check_bytes(args, 1)?.to_vec();
    let response = lua.request(request).await?;
    lua.ret_bytes(&response)
}

async fn evaluate(lua: &mut Lua) -> String {
    let host = lua.library(&HOST).unwrap();
    let main = lua.main().unwrap();
    lua.set_global("host", host).unwrap();
    match lua.call(main, &[]).await {
        Ok(Value::Str(text)) | Err(LuaError::Thrown(Value::Str(text))) => {
            String::from_utf8_lossy(lua.bytes(text)).into()
        }
        Ok(value) => format!("{value:?}"),
        Err(error) => format!("{error:?} at {}", lua.error_line()),
    }
}

/// Returns the outcome, the fuel used, and the most fuel used in one step.
fn run(source: &str, limits: RunLimits, slice: u64) -> (String, u64, u64) {
    let mut run = match compile(source.as_bytes(), "s") {
        Ok(chunk) => Run::new(chunk, limits, |lua| Box::pin(evaluate(lua))),
        Err(message) => return (message, 0, 0),
    };
    let mut longest = 0;
    loop {
        let before = run.fuel_used();
        let step = run.resume(slice);
        longest = longest.max(run.fuel_used() - before);
        match step {
            Step::Paused => {}
            Step::Request(request) => run.respond(request.to_ascii_uppercase(), TIGHT.fuel / 10),
            Step::Done(outcome) => return (outcome, run.fuel_used(), longest),
        }
    }
}

/// Checks that the slice size changes neither the outcome nor the fuel.
fn outcome(source: &str, limits: RunLimits) -> String {
    let (outcome, fuel, _) = run(source, limits, u64::MAX);
    for slice in [1, 97] {
        let sliced = run(source, limits, slice);
        assert_eq!((&sliced.0, sliced.1), (&outcome, fuel), "{source:.200}");
    }
    outcome
}

/// Each line is a script, `-->` and its outcome.
fn check_lines(lines: &str) {
    for line in lines.lines() {
        let (source, expected) = line.split_once(" --> ").unwrap();
        assert_eq!(outcome(source, TIGHT), expected, "{source}");
    }
}

#[test]
fn the_scripts_pass() {
    let entries = fs::read_dir("tests").unwrap();
    let mut scripts: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
    scripts.retain(|path| path.extension().is_some_and(|extension| extension == "lua"));
    assert!(!scripts.is_empty());
    for path in scripts {
        let script = fs::read_to_string(&path).unwrap();
        assert_eq!(outcome(&script, AMPLE), "Nil", "{path:?}");
    }
}

#[test]
fn scripts_see_a_read_only_and_deterministic_world() {
    check_lines(
        "x = 1 --> s:1: Attempt to modify a readonly table
        rawset(host, 'upper', 1) --> s:1: Attempt to modify a readonly table
        setmetatable(_G, {}) --> s:1: Attempt to modify a readonly table
        getmetatable(_G).__index = {} --> s:1: Attempt to modify a readonly table
        return print --> s:1: Script attempted to access nonexistent global variable 'print'
        return getmetatable('').__index == _G._G.string and next(host) --> upper
        return select(2, pcall(error, { err = 'text' })) --> text
        return (('ab'):gsub('.', host.upper)) --> AB
        local s = '' for k in pairs { z = 1, a = 1, 1, m = 1 } do s = s .. k end return s --> 1zam
        return tostring({}) .. ' ' .. 0 / 0 .. -(0 / 0) --> table: 0x00000030 nannan",
    );
}

#[test]
fn an_error_has_the_line_of_the_innermost_function() {
    let source = "pcall(error)\ntable.sort({1, 2}, function()\nerror(true)\nend)";
    assert_eq!(outcome(source, TIGHT), "Thrown(Bool(true)) at 3");
}

#[test]
fn limits_cannot_be_caught() {
    check_lines(
        "pcall(function() while true do end end) --> OutOfFuel at 1
        for i = 1, 10 do pcall(host.upper, '') end --> OutOfFuel at 1
        local a, b = ('x'):rep(1e5), ('x'):rep(1e5) for i = 1, 1000 do local _ = a == b end --> OutOfFuel at 1
        xpcall(error, function() local s = 'x' while true do s = s .. s end end) --> OutOfMemory at 1
        pcall(function() local t = {} for i = 1, 1e9 do t[i] = i end end) --> OutOfMemory at 1
        local function f(...) f(1, ...) end pcall(f) --> OutOfMemory at 1
        loadstring((' '):rep(1e5)) --> OutOfMemory at 1",
    );
}

#[test]
fn garbage_is_collected() {
    check_lines(
        "local s = '' for i = 1, 5000 do s = s .. 'x' end return #s --> Int(5000)
        for i = 1, 15000 do local t = {} t.cycle = function() return t end end --> Nil
        local t = {} for i = 1, 15000 do t['k' .. i], t['k' .. i - 1] = i end return next(t) --> k15000",
    );
}

#[test]
fn a_run_pauses_inside_callbacks() {
    for call in [
        "pcall(f)",
        "setmetatable({}, { __index = f }).x",
        "table.sort({ 1, 2 }, f)",
        "('x'):gsub('.', f)",
    ] {
        let source = format!("local function f() return f() end return {call}");
        let (outcome, _, longest) = run(&source, TIGHT, 1000);
        assert_eq!(outcome, "OutOfFuel at 1");
        assert!(longest < 1200, "{call}: {longest}");
    }
}

#[test]
fn long_chains_are_not_nesting() {
    for (start, link, end) in [
        ("return 0", "+1", ""),
        ("return #(''", "..'x'", ")"),
        ("return nil", " or nil", " or 5000"),
        ("return #{", "1,", "}"),
        ("if nil then", " elseif nil then", " else return 5000 end"),
    ] {
        assert_eq!(
            outcome(&[start, &link.repeat(5000), end].concat(), AMPLE),
            "Int(5000)"
        );
    }
}

#[test]
fn the_deepest_nesting_fits_a_small_stack() {
    let test = || {
        for call in [
            "pcall(f)",
            "xpcall(error, f)",
            "table.sort({ 1, 2 }, f)",
            "string.gsub('x', '.', f)",
        ] {
            for nested in [
                "(",
                "f{",
                "f(a..",
                "a[",
                "while a do ",
                "function f() ",
                "a=function() ",
            ] {
                assert!(compile(nested.repeat(300).as_bytes(), "s").is_err());

                let source = format!(
                    "local depth, message = 0
                    local function f()
                        depth = depth + 1
                        if depth < {LUA_NATIVE_DEPTH_MAX} then {call} return end
                        assert(select(2, pcall(f)) == 'C stack overflow')
                        message = select(2, loadstring(('{nested}'):rep(300), '=s'))
                    end
                    f() return message"
                );
                assert_eq!(
                    outcome(&source, AMPLE),
                    "s:1: chunk has too many syntax levels"
                );
            }
        }

        let list = "local t for i = 1, 20000 do t = { t } end collectgarbage()";
        assert_eq!(outcome(list, AMPLE), "Nil");
    };

    thread::Builder::new()
        .stack_size(96 << 10)
        .spawn(test)
        .unwrap()
        .join()
        .unwrap();
}
