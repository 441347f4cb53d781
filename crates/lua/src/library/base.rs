//! The globals and the basic functions (Lua 5.1 manual, section 5.1).

use crate::{
    Args, COMPILE_FUEL_PER_BYTE, Field, LUA_RESULTS_MAX, Library, Lua, LuaError, Native, Result,
    Value,
};
use crate::{bytecode::ALL, compiler, number::is_space, table::identity};
use alloc::{boxed::Box, format, string::String};

/// The globals that a run starts with.
pub(crate) static GLOBALS: Library = Library(&[
    Field::library("_G", &GLOBALS),
    Field::string("_VERSION", "Lua 5.1"),
    Field::function("assert", assert),
    Field::function("collectgarbage", collectgarbage),
    Field::function("error", error),
    Field::function("gcinfo", |lua, _| lua.ret(lua.meter.used() / 1024)),
    Field::function("getmetatable", getmetatable),
    Field::function("ipairs", |lua, args| {
        iterate(lua, args, &NEXT_ITEM, Value::Int(0))
    }),
    Field::function("loadstring", loadstring),
    Field::value("next", Value::Native(&NEXT)),
    Field::function("pairs", |lua, args| iterate(lua, args, &NEXT, Value::Nil)),
    Field::future("pcall", |lua, args| Box::pin(pcall(lua, args))),
    Field::function("rawequal", rawequal),
    Field::function("rawget", rawget),
    Field::function("rawset", rawset),
    Field::function("select", select),
    Field::function("setmetatable", setmetatable),
    Field::function("tonumber", tonumber),
    Field::future("tostring", |lua, args| Box::pin(tostring(lua, args))),
    Field::function("type", type_of),
    Field::function("unpack", unpack),
    Field::future("xpcall", |lua, args| Box::pin(xpcall(lua, args))),
    Field::library("bit", &super::bit::LIBRARY),
    Field::library("cjson", &super::cjson::LIBRARY),
    Field::library("cmsgpack", &super::cmsgpack::LIBRARY),
    Field::library("math", &super::math::LIBRARY),
    Field::library("string", &super::string::LIBRARY),
    Field::library("struct", &super::structs::LIBRARY),
    Field::library("table", &super::table::LIBRARY),
]);
pub(crate) static GLOBALS_METATABLE: Library =
    Library(&[Field::function("__index", missing_global)]);
pub(crate) static STRING_METATABLE: Library =
    Library(&[Field::library("__index", &super::string::LIBRARY)]);
static NEXT: Native = Native::function("next", next);
static NEXT_ITEM: Native = Native::function("next_item", next_item);

fn ret_pair(lua: &mut Lua, first: Value, second: Value) -> Result<usize> {
    Ok(lua.ret(first)? + lua.ret(second)?)
}

fn missing_global(lua: &mut Lua, args: Args) -> Result<usize> {
    let name = lua.check_bytes(args, 2)?;
    let start = b"Script attempted to access nonexistent global variable '";
    Err(lua.error_at(1, &[start, &*name, b"'"].concat()))
}

fn assert(lua: &mut Lua, args: Args) -> Result<usize> {
    if lua.check_any(args, 1)?.is_true() {
        return Ok(args.len());
    }
    if lua.arg(args, 2).is_nil() {
        return Err(lua.error("assertion failed!"));
    }
    let message = lua.check_bytes(args, 2)?;
    Err(lua.error_at(1, &message))
}

fn error(lua: &mut Lua, args: Args) -> Result<usize> {
    let value = lua.arg(args, 1);
    let level = lua.opt_int(args, 2, 1)?;
    Err(match lua.to_str(value)? {
        Some(text) if level > 0 => lua.error_at(level as usize, &lua.share(text)),
        _ => LuaError::Thrown(value),
    })
}

/// Returns `true` and the results that are on the stack from `first`. It overwrites the slot below them.
fn ret_success(lua: &mut Lua, first: usize) -> usize {
    lua.stack[first - 1] = true.into();
    lua.top - first + 1
}

async fn pcall(lua: &mut Lua, args: Args) -> Result<usize> {
    lua.check_any(args, 1)?;
    let mut error = match lua.call_slot(args.function + 1, ALL).await {
        Err(LuaError::Thrown(error)) => error,
        result => return result.map(|()| ret_success(lua, args.function + 1)),
    };
    lua.error_line = 0;
    // `redis.call` throws a table, but scripts from before Redis 7 expect a string.
    if let Value::Table(table) = error
        && let message @ Value::Str(_) = lua.get_field(table, "err")?
    {
        error = message;
    }
    ret_pair(lua, false.into(), error)
}

/// The handler runs after the stack is unwound, since there is no debug library to inspect it with.
async fn xpcall(lua: &mut Lua, args: Args) -> Result<usize> {
    let handler = lua.check_any(args, 2)?;
    let function = lua.top;
    lua.push(lua.arg(args, 1))?;
    let error = match lua.call_slot(function, ALL).await {
        Err(LuaError::Thrown(error)) => error,
        result => return result.map(|()| ret_success(lua, function)),
    };
    let error = match lua.call(handler, &[error]).await {
        Err(LuaError::Thrown(_)) => lua.string(b"error in error handling")?,
        result => result?,
    };
    lua.error_line = 0;
    ret_pair(lua, false.into(), error)
}

/// The collector cannot be stopped or tuned.
fn collectgarbage(lua: &mut Lua, args: Args) -> Result<usize> {
    let option = match lua.arg(args, 1) {
        Value::Nil => b"collect"[..].into(),
        _ => lua.check_bytes(args, 1)?,
    };
    match &*option {
        b"collect" => lua.collect().and_then(|()| lua.ret(0)),
        b"step" => lua.collect().and_then(|()| lua.ret(true)),
        b"count" => lua.ret(lua.meter.used() as f64 / 1024.0),
        b"stop" | b"restart" => lua.ret(0),
        b"setpause" | b"setstepmul" => lua.ret(200),
        other => Err(lua.arg_error(
            args,
            1,
            format_args!("invalid option '{}'", compiler::excerpt(other)),
        )),
    }
}

fn getmetatable(lua: &mut Lua, args: Args) -> Result<usize> {
    let value = lua.check_any(args, 1)?;
    match (lua.metatable(value)?, lua.metamethod(value, "__metatable")?) {
        (Some(metatable), Value::Nil) => lua.ret(metatable),
        (_, substitute) => lua.ret(substitute),
    }
}

fn setmetatable(lua: &mut Lua, args: Args) -> Result<usize> {
    let table = lua.check_table(args, 1)?;
    let metatable = match lua.arg(args, 2) {
        Value::Table(metatable) => Some(metatable),
        Value::Nil if args.len() >= 2 => None,
        _ => return Err(lua.arg_error(args, 2, "nil or table expected")),
    };
    if !lua.metamethod(table.into(), "__metatable")?.is_nil() {
        return Err(lua.error("cannot change a protected metatable"));
    }
    lua.check_writable(table)?;
    lua.heap.tables[table.0].metatable = metatable;
    lua.ret(table)
}

fn iterate(lua: &mut Lua, args: Args, step: &'static Native, start: Value) -> Result<usize> {
    let table = lua.check_table(args, 1)?;
    Ok(lua.ret(Value::Native(step))? + ret_pair(lua, table.into(), start)?)
}

fn next(lua: &mut Lua, args: Args) -> Result<usize> {
    let table = lua.check_table(args, 1)?;
    match lua.next(table, lua.arg(args, 2))? {
        Some((key, value)) => ret_pair(lua, key, value),
        None => lua.ret(Value::Nil),
    }
}

fn next_item(lua: &mut Lua, args: Args) -> Result<usize> {
    let table = lua.check_table(args, 1)?;
    let index = lua.check_int(args, 2)?.saturating_add(1);
    match lua.get(table, index)? {
        Value::Nil => Ok(0),
        value => ret_pair(lua, index.into(), value),
    }
}

fn chunk_name(name: &[u8]) -> String {
    if let [b'=' | b'@', name @ ..] = name {
        return compiler::excerpt(name);
    }
    let shown = name
        .iter()
        .take(43)
        .take_while(|byte| !b"\r\n".contains(byte))
        .count();
    let ellipsis = if shown < name.len() { "..." } else { "" };
    format!(
        "[string \"{}{ellipsis}\"]",
        compiler::excerpt(&name[..shown])
    )
}

fn loadstring(lua: &mut Lua, args: Args) -> Result<usize> {
    let source = lua.check_bytes(args, 1)?;
    let name = lua.check_bytes(args, if lua.arg(args, 2).is_nil() { 1 } else { 2 })?;
    lua.check_memory(source.len() * compiler::MEMORY_PER_BYTE)?;
    lua.charge(256 + source.len() * COMPILE_FUEL_PER_BYTE)?;
    match compiler::parse(&source, &chunk_name(&name), lua.native_depth) {
        Ok(chunk) => lua.load(chunk).and_then(|function| lua.ret(function)),
        Err(message) => Ok(lua.ret(Value::Nil)? + lua.ret_bytes(message.as_bytes())?),
    }
}

fn rawequal(lua: &mut Lua, args: Args) -> Result<usize> {
    let a = lua.check_any(args, 1)?;
    let b = lua.check_any(args, 2)?;
    lua.raw_equal(a, b).and_then(|equal| lua.ret(equal))
}

fn rawget(lua: &mut Lua, args: Args) -> Result<usize> {
    let table = lua.check_table(args, 1)?;
    let key = lua.check_any(args, 2)?;
    lua.get(table, key).and_then(|value| lua.ret(value))
}

fn rawset(lua: &mut Lua, args: Args) -> Result<usize> {
    let table = lua.check_table(args, 1)?;
    let key = lua.check_any(args, 2)?;
    let value = lua.check_any(args, 3)?;
    lua.set(table, key, value)?;
    lua.ret(table)
}

fn select(lua: &mut Lua, args: Args) -> Result<usize> {
    if matches!(lua.arg(args, 1), Value::Str(text) if lua.bytes(text).starts_with(b"#")) {
        return lua.ret(args.len() - 1);
    }
    let index = lua.check_int(args, 1)?;
    match index.unsigned_abs() as usize {
        skipped if index > 0 => Ok(args.len().saturating_sub(skipped)),
        kept if index < 0 && kept < args.len() => Ok(kept),
        _ => Err(lua.arg_error(args, 1, "index out of range")),
    }
}

fn tonumber(lua: &mut Lua, args: Args) -> Result<usize> {
    let value = lua.check_any(args, 1)?;
    let number = match lua.opt_int(args, 2, 10)? {
        10 => lua.to_number(value)?,
        base @ 2..=36 => {
            let text = lua.check_bytes(args, 1)?;
            lua.charge(8 + text.len())?;
            let text = str::from_utf8(&text).unwrap_or("").trim_matches(is_space);
            let digits = match text.split_at_checked(2) {
                Some(("0x" | "0X", digits)) if base == 16 => digits,
                _ => text,
            };
            // C's `strtoul` wraps negative numbers and saturates large ones.
            let number = match i128::from_str_radix(digits, base as u32) {
                Err(_) if !digits.is_empty() && digits.chars().all(|c| c.is_digit(base as u32)) => {
                    Some(i128::MAX)
                }
                parsed => parsed.ok(),
            };
            number.map(|n| (n.min(u64::MAX.into()) as usize).into())
        }
        _ => return Err(lua.arg_error(args, 2, "base out of range")),
    };
    lua.ret(number.unwrap_or_default())
}

async fn tostring(lua: &mut Lua, args: Args) -> Result<usize> {
    let value = lua.check_any(args, 1)?;
    if let Some(text) = lua.to_str(value)? {
        return lua.ret(text);
    }
    let handler = lua.metamethod(value, "__tostring")?;
    if !handler.is_nil() {
        return lua
            .call(handler, &[value])
            .await
            .and_then(|text| lua.ret(text));
    }
    let text = match value {
        Value::Nil => "nil".into(),
        Value::Bool(truth) => format!("{truth}"),
        Value::Null => "userdata: (nil)".into(),
        _ => format!("{}: {:#010x}", value.type_name(), identity(value)),
    };
    lua.ret_bytes(text.as_bytes())
}

fn type_of(lua: &mut Lua, args: Args) -> Result<usize> {
    let name = lua.check_any(args, 1)?.type_name();
    lua.ret_bytes(name.as_bytes())
}

fn unpack(lua: &mut Lua, args: Args) -> Result<usize> {
    let table = lua.check_table(args, 1)?;
    let length = lua.length(table)? as i64;
    let first = lua.opt_int(args, 2, 1)?;
    let last = lua.opt_int(args, 3, length)?;
    let count = last.saturating_sub(first).saturating_add(1).max(0) as usize;
    if count + args.len() > LUA_RESULTS_MAX {
        return Err(lua.error("too many results to unpack"));
    }
    for index in first..=last {
        let value = lua.get(table, index)?;
        lua.push(value)?;
    }
    Ok(count)
}
