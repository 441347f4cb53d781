//! Lua scripts as Redis runs them.
//!
//! This module knows nothing of the data: `state/scripts.rs` executes their commands.
//!
//! Every replica runs every script, each time on a new heap. So a change to what the interpreter computes or charges
//! needs a new entry version.

mod convert;
mod library;

use crate::STORE_SCRIPT_BYTES_MAX;
use crate::arguments::Arguments;
use crate::error::{RedisError, RedisResult};
use crate::resp::RespVersion;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use library::LibraryState;
pub(crate) use library::ScriptRequest;
use rayos_lua::{Chunk, Lua, LuaError, Run, RunLimits, Step, Value};
use sha1::{Digest, Sha1};

/// The limits on the code of a function library that runs outside its functions.
const LOAD_LIMITS: RunLimits = RunLimits {
    fuel: 1 << 17,
    memory: 1 << 20,
};
/// The memory of a script besides its source and its code.
const SCRIPT_OVERHEAD: usize = 256;

/// The SHA-1 of a script, in hexadecimal.
pub(crate) type ScriptDigest = [u8; 40];
/// A running script. Its output is the encoded reply.
pub(crate) type ScriptRun = Run<RedisResult<Vec<u8>>>;

pub(crate) fn script_digest(source: &[u8]) -> ScriptDigest {
    let hash = Sha1::digest(source);
    core::array::from_fn(|at| {
        b"0123456789abcdef"[usize::from(hash[at / 2] >> (4 - at % 2 * 4) & 15)]
    })
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ScriptFlags {
    pub is_read_only: bool,
    pub allows_oom: bool,
}

impl ScriptFlags {
    fn set(&mut self, flag: &[u8]) -> Option<()> {
        match flag {
            b"no-writes" => self.is_read_only = true,
            b"allow-oom" => self.allows_oom = true,
            b"" | b"allow-stale" | b"no-cluster" | b"allow-cross-slot-keys" => {}
            _ => return None,
        }
        Some(())
    }
}

/// A compiled script or function library.
pub(crate) struct Script {
    pub source: Box<[u8]>,
    chunk: Arc<Chunk>,
    /// The flags of a script that starts with `#!lua`.
    pub flags: Option<ScriptFlags>,
    /// The functions that a library registers.
    pub functions: Vec<(Box<[u8]>, ScriptFlags)>,
    /// The fuel for loading a library. It counts as size, which bounds the time to load a snapshot.
    load_fuel: usize,
}

/// One call of a script or a function.
pub(crate) struct ScriptCall<'a> {
    /// The script's digest or the function's name.
    pub name: &'a [u8],
    /// The keys, then the other arguments.
    pub args: Arguments<'a>,
    pub key_count: usize,
    pub protocol: RespVersion,
    pub seed: u64,
    pub limits: RunLimits,
}

fn quote(text: &str, word: &[u8]) -> RedisError {
    RedisError::format(format_args!(
        "ERR {text}: {}",
        String::from_utf8_lossy(word)
    ))
}

/// Splits off a first line such as `#!lua flags=no-writes`. Returns the value of `option` in it, and the code.
fn split_shebang<'a>(source: &'a [u8], option: &[u8]) -> RedisResult<(Option<&'a [u8]>, &'a [u8])> {
    if source.len() > STORE_SCRIPT_BYTES_MAX {
        return Err(RedisError::format(format_args!(
            "ERR a script has at most {STORE_SCRIPT_BYTES_MAX} bytes"
        )));
    }
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let end = source.iter().position(|it| *it == b'\n');
    let (line, code) = source.split_at(end.ok_or(RedisError::Other("ERR Invalid script shebang"))?);
    let mut words = line
        .split(u8::is_ascii_whitespace)
        .filter(|it| !it.is_empty());
    if let Some(engine) = words.next().filter(|it| !it.eq_ignore_ascii_case(b"#!lua")) {
        return Err(quote("Unexpected engine in script shebang", engine));
    }
    let value = words.try_fold(&b""[..], |_, word| {
        word.strip_prefix(option)
            .ok_or_else(|| quote("Unknown lua shebang option", word))
    })?;
    Ok((Some(value), code))
}

fn is_valid_name(name: &[u8]) -> bool {
    (1..=128).contains(&name.len())
        && name
            .iter()
            .all(|it| it.is_ascii_alphanumeric() || *it == b'_')
}

impl Script {
    pub(crate) fn compile(source: &[u8]) -> RedisResult<Self> {
        let (names, code) = split_shebang(source, b"flags=")?;
        let mut flags = ScriptFlags::default();
        for name in names.unwrap_or_default().split(|it| *it == b',') {
            flags
                .set(name)
                .ok_or_else(|| quote("Unexpected flag in script shebang", name))?;
        }
        let chunk = rayos_lua::compile(code, "user_script");
        Ok(Self {
            source: source.into(),
            chunk: chunk
                .map_err(|it| quote("Error compiling script (new function)", it.as_bytes()))?,
            flags: names.map(|_| flags),
            functions: Vec::new(),
            load_fuel: 0,
        })
    }

    /// Compiles a function library and runs it to learn its functions. Also returns its name, and adds to `fuel`.
    pub(crate) fn load_library<'a>(
        source: &'a [u8],
        fuel: &mut u64,
    ) -> RedisResult<(&'a [u8], Self)> {
        let (name, code) = split_shebang(source, b"name=")?;
        let name = name
            .filter(|it| is_valid_name(it))
            .ok_or(RedisError::Other(
                "ERR Missing library metadata; start with a line such as #!lua name=my_library",
            ))?;

        let chunk = rayos_lua::compile(code, "user_function")
            .map_err(|it| quote("Error compiling function", it.as_bytes()))?;
        let mut run = Run::new(chunk.clone(), LOAD_LIMITS, |lua| {
            Box::pin(async {
                register_functions(lua)
                    .await
                    .map_err(|error| RedisError::format(format_args!("{}", error_text(lua, error))))
            })
        });
        let step = run.resume(u64::MAX);
        *fuel += run.fuel_used();

        let functions = match step {
            Step::Done(Err(error)) => return Err(error),
            Step::Done(Ok(functions)) if !functions.is_empty() => functions,
            _ => return Err(RedisError::Other("ERR No functions registered")),
        };

        Ok((
            name,
            Self {
                source: source.into(),
                chunk,
                flags: None,
                load_fuel: run.fuel_used() as usize,
                functions,
            },
        ))
    }

    pub(crate) fn size_bytes(&self) -> usize {
        SCRIPT_OVERHEAD * (1 + self.functions.len())
            + self.source.len()
            + self.chunk.size()
            + self.load_fuel
    }

    pub(crate) fn start(&self, call: &ScriptCall<'_>) -> ScriptRun {
        let ScriptCall {
            key_count,
            protocol,
            seed,
            limits,
            ..
        } = *call;
        let name = String::from_utf8_lossy(call.name).into_owned();
        let is_library = !self.functions.is_empty();
        let mut encoded = Vec::with_capacity(call.args.size());
        call.args.write_to(&mut encoded);

        Run::new(self.chunk.clone(), limits, move |lua| {
            Box::pin(async move {
                let args = Arguments::take(&mut &*encoded).unwrap_or_default();
                let lists = [args.first(key_count), args.after(key_count)];
                let result = match run(lua, is_library.then_some(&*name), lists, seed).await {
                    Ok(value) => convert::to_reply(lua, value, protocol).await,
                    Err(error) => Err(error),
                };

                result.map_err(|error| {
                    let line = lua.error_line();
                    let text = error_text(lua, error);
                    let chunk = if is_library { "function" } else { "script" };
                    RedisError::format(format_args!(
                        "{text} script: {name}, on @user_{chunk}:{line}."
                    ))
                })
            })
        })
    }
}

/// Runs a library's code, which leaves its functions in the registry.
async fn register_functions(lua: &mut Lua) -> rayos_lua::Result<Vec<(Box<[u8]>, ScriptFlags)>> {
    lua.state::<LibraryState>().registered = Some(Vec::new());
    let main = library::open(lua)?;
    lua.call(main, &[]).await?;
    Ok(lua
        .state::<LibraryState>()
        .registered
        .take()
        .unwrap_or_default())
}

async fn run(
    lua: &mut Lua,
    function: Option<&str>,
    [keys, args]: [Arguments<'_>; 2],
    seed: u64,
) -> rayos_lua::Result<Value> {
    let callee = match function {
        Some(name) => {
            register_functions(lua).await?;
            let registry = lua.registry()?;
            lua.get_field(registry, name)?
        }
        None => library::open(lua)?,
    };
    lua.seed_random(seed);
    let keys = convert::list(lua, keys)?;
    let args = convert::list(lua, args)?;
    if function.is_some() {
        return lua.call(callee, &[keys, args]).await;
    }
    lua.set_global("KEYS", keys)?;
    lua.set_global("ARGV", args)?;
    lua.call(callee, &[]).await
}

fn error_text(lua: &mut Lua, error: LuaError) -> String {
    let (code, value) = match error {
        LuaError::OutOfFuel => return "ERR the script does too much work, and was stopped.".into(),
        LuaError::OutOfMemory => {
            return "ERR the script needs too much memory, and was stopped.".into();
        }
        LuaError::Thrown(Value::Table(table)) => {
            ("", lua.get_field(table, "err").unwrap_or_default())
        }
        LuaError::Thrown(value) => ("ERR ", value),
    };
    match lua.to_str(value) {
        Ok(Some(text)) => alloc::format!("{code}{}", convert::one_line(lua.bytes(text))),
        _ => "ERR unknown error".into(),
    }
}
