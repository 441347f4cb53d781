//! The table `redis` that scripts see.

use super::convert::{from_reply, one_line, tagged};
use super::{ScriptFlags, is_valid_name, script_digest};
use crate::STORE_COMMAND_BYTES_MAX;
use crate::arguments::{Arguments, push_arg};
use crate::resp::RespVersion;
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use rayos_lua::{
    Args, FLOAT_TEXT_FUEL, Field, Library, Lua, LuaError, Result, Value, write_general,
};

static REDIS: Library = Library(&[
    Field::future("call", |lua, args| {
        Box::pin(call(lua, args, CallKind::Raising))
    }),
    Field::future("pcall", |lua, args| {
        Box::pin(call(lua, args, CallKind::Protected))
    }),
    Field::future("acl_check_cmd", |lua, args| {
        Box::pin(call(lua, args, CallKind::DryRun))
    }),
    Field::function("error_reply", error_reply),
    Field::function("status_reply", |lua, args| {
        let text = lua.check_str(args, 1)?;
        let status = tagged(lua, "ok", text.into())?;
        lua.ret(status)
    }),
    Field::function("sha1hex", sha1hex),
    Field::function("setresp", set_protocol),
    Field::function("register_function", register_function),
    // Every replica runs the script, also after each boot, so its messages would only flood the log.
    Field::function("log", |_, _| Ok(0)),
    // All writes are always replicated.
    Field::function("set_repl", |_, _| Ok(0)),
    Field::function("replicate_commands", |lua, _| lua.ret(true)),
    Field::value("LOG_DEBUG", Value::Int(0)),
    Field::value("LOG_VERBOSE", Value::Int(1)),
    Field::value("LOG_NOTICE", Value::Int(2)),
    Field::value("LOG_WARNING", Value::Int(3)),
    Field::string("REDIS_VERSION", crate::session::REDIS_VERSION),
    Field::value("REDIS_VERSION_NUM", Value::Int(0x07_00_0f)),
]);

#[derive(Default)]
pub(super) struct LibraryState {
    /// The protocol in which the script gets replies.
    pub protocol: RespVersion,
    /// The functions so far, while a library is being loaded.
    pub registered: Option<Vec<(Box<[u8]>, ScriptFlags)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum CallKind {
    Raising,
    Protected,
    DryRun,
}

/// A command from a script. The response is its encoded reply.
pub(crate) struct ScriptRequest<'a> {
    pub args: Arguments<'a>,
    pub protocol: RespVersion,
    /// Whether the script only asks if its user may run the command.
    pub is_dry_run: bool,
}

impl<'a> ScriptRequest<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (&[protocol, kind, count @ ..], args) = bytes.split_first_chunk::<6>()?;
        Some(Self {
            args: Arguments::new(u32::from_le_bytes(count) as usize, args),
            protocol: if protocol == RespVersion::Resp3 as u8 {
                RespVersion::Resp3
            } else {
                RespVersion::Resp2
            },
            is_dry_run: kind == CallKind::DryRun as u8,
        })
    }
}

/// Adds `redis` to the globals, and returns the script's main function.
pub(super) fn open(lua: &mut Lua) -> Result<Value> {
    let redis = lua.library(&REDIS)?;
    lua.set_global("redis", redis)?;
    lua.main()
}

async fn call(lua: &mut Lua, args: Args, kind: CallKind) -> Result<usize> {
    let state = lua.state::<LibraryState>();
    let mut request = Vec::with_capacity(128);
    request.extend([state.protocol as u8, kind as u8]);
    request.extend((args.len() as u32).to_le_bytes());
    let error = match state.registered {
        Some(_) => Some("commands cannot be called while a library is being loaded"),
        None => encode_args(lua, args, &mut request)?,
    };
    let response = match error {
        Some(error) => format!("-ERR {error}\r\n").into_bytes(),
        None => lua.request(request).await?,
    };
    match (from_reply(lua, &mut &*response)?, kind) {
        (error, CallKind::Raising | CallKind::DryRun) if response.starts_with(b"-") => {
            Err(LuaError::Thrown(error))
        }
        (value, CallKind::DryRun) => lua.ret(value == Value::Int(1)),
        (value, _) => lua.ret(value),
    }
}

/// Appends a command to `request`, or returns what is wrong with it.
fn encode_args(lua: &mut Lua, args: Args, request: &mut Vec<u8>) -> Result<Option<&'static str>> {
    for position in 1..=args.len() {
        let text = match lua.arg(args, position) {
            Value::Str(text) => lua.bytes(text),
            Value::Int(number) => &format!("{number}").into_bytes(),
            Value::Float(number) => &{
                let mut text = Vec::new();
                lua.charge(FLOAT_TEXT_FUEL)?;
                write_general(&mut text, number, 17);
                text
            },
            _ => {
                return Ok(Some(
                    "Lua redis lib command arguments must be strings or integers",
                ));
            }
        };
        if request.len() + text.len() > STORE_COMMAND_BYTES_MAX {
            return Ok(Some("the command is too long"));
        }
        push_arg(request, text);
        lua.charge_bytes(64 + text.len())?;
    }
    Ok(args
        .is_empty()
        .then_some("Please specify at least one argument for this redis lib call"))
}

fn error_reply(lua: &mut Lua, args: Args) -> Result<usize> {
    let text = one_line(&lua.check_bytes(args, 1)?);
    lua.charge(text.len())?;
    let text = text.trim_prefix('-');
    let code = if text.contains(' ') { "" } else { "ERR " };
    let text = lua.string(format!("{code}{text}").trim_end().as_bytes())?;
    let error = tagged(lua, "err", text)?;
    lua.ret(error)
}

fn sha1hex(lua: &mut Lua, args: Args) -> Result<usize> {
    if args.len() != 1 {
        return Err(lua.error("wrong number of arguments"));
    }
    let text = lua.check_bytes(args, 1)?;
    if text.len() > STORE_COMMAND_BYTES_MAX {
        return Err(lua.arg_error(args, 1, "the string is too long"));
    }
    lua.charge(64 + text.len() / 2)?;
    lua.ret_bytes(&script_digest(&text))
}

fn set_protocol(lua: &mut Lua, args: Args) -> Result<usize> {
    lua.state::<LibraryState>().protocol = match lua.check_int(args, 1)? {
        2 => RespVersion::Resp2,
        3 => RespVersion::Resp3,
        _ => return Err(lua.error("RESP version must be 2 or 3.")),
    };
    Ok(0)
}

fn register_function(lua: &mut Lua, args: Args) -> Result<usize> {
    let mut name = lua.arg(args, 1);
    let mut callback = lua.arg(args, 2);
    let mut flags = ScriptFlags::default();
    if let Value::Table(named) = name {
        name = lua.get_field(named, "function_name")?;
        callback = lua.get_field(named, "callback")?;
        if let Value::Table(names) = lua.get_field(named, "flags")? {
            for index in 1..=lua.length(names)? {
                if !matches!(lua.get(names, index)?, Value::Str(flag) if flags.set(lua.bytes(flag)).is_some())
                {
                    return Err(lua.error("unknown flag given"));
                }
            }
        }
    }

    let text = match name {
        Value::Str(text) if is_valid_name(lua.bytes(text)) && callback.is_function() => {
            lua.bytes(text).into()
        }
        _ => {
            return Err(lua.error(
                "a function needs a callback, and a name of letters, digits and underscores",
            ));
        }
    };

    let registry = lua.registry()?;
    if !lua.get(registry, name)?.is_nil() {
        return Err(lua.error("Function already exists in the library"));
    }
    match &mut lua.state::<LibraryState>().registered {
        Some(functions) => functions.push((text, flags)),
        None => {
            return Err(
                lua.error("redis.register_function can only be called on FUNCTION LOAD command")
            );
        }
    }
    lua.set(registry, name, callback).map(|()| 0)
}
