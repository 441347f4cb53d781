//! `EVAL`, `FCALL`, `SCRIPT` and `FUNCTION`.

use super::{KeySpec, NO_KEY, RedisCommand, is, since, write};
use crate::acl::StoreUser;
use crate::arguments::Arguments;
use crate::entry::VISIT_WORK;
use crate::error::{RedisError, RedisResult};
use crate::glob;
use crate::number::integer;
use crate::resp::RespWriter;
use crate::script::{Script, ScriptDigest};
use crate::session::unknown_subcommand;
use crate::state::WriteContext;
use crate::state::scripts::{ScriptCaller, ScriptName};

pub(crate) const COMMANDS: &[RedisCommand] = &since(
    7,
    [
        call("eval").note("has [limits](scripts.md#limits) on work and memory"),
        call("evalsha"),
        call("eval_ro").note("goes through the log, like a write"),
        call("evalsha_ro"),
        call("fcall"),
        call("fcall_ro"),
        write("script", -2, NO_KEY, script)
            .note("`LOAD`, `EXISTS`, `FLUSH`; `KILL` stops only scripts that [wait for their turn](scripts.md#shares)"),
        write("function", -2, NO_KEY, function)
            .note("`LOAD`, `LIST`, `DELETE`, `FLUSH`, `KILL`; refused while the store is split"),
        RedisCommand {
            runs_script: true,
            ..write("rayos.as", -5, KeySpec::Counted(4), |to, args, _| {
                start(to, args.after(2), Some(StoreUser::from_rights(args.at(1))?))
            })
        }
        .note("is how a script enters the log with the rights of its user"),
    ],
);

const NOT_BUSY: RedisError = RedisError::Other("NOTBUSY No scripts in execution right now.");

const fn call(name: &'static str) -> RedisCommand {
    RedisCommand {
        runs_script: true,
        ..write(name, -3, KeySpec::Counted(2), |to, args, _| {
            start(to, args, None)
        })
    }
}

/// An invalid digest becomes one that no script has.
fn parse_digest(arg: &[u8]) -> ScriptDigest {
    ScriptDigest::try_from(arg)
        .unwrap_or([0; _])
        .map(|it| it.to_ascii_lowercase())
}

/// Starts a script. The state machine then runs it, and writes its reply.
fn start(to: &mut WriteContext, args: Arguments, user: Option<StoreUser>) -> RedisResult {
    let key_count = match usize::try_from(integer(args.at(2))?) {
        Ok(count) if count <= args.len() - 3 => count,
        Ok(_) => {
            return Err(RedisError::Other(
                "ERR Number of keys can't be greater than number of args",
            ));
        }
        Err(_) => return Err(RedisError::Other("ERR Number of keys can't be negative")),
    };
    let mut words = args.at(0).split(|it| *it == b'_');
    let name = match words.next().unwrap_or_default() {
        word if is(word, "evalsha") => ScriptName::Digest(parse_digest(args.at(1))),
        word if is(word, "eval") => ScriptName::Digest(to.load_script(args.at(1))?),
        _ => ScriptName::Function(args.at(1)),
    };
    let caller = ScriptCaller {
        user,
        is_read_only: words.next().is_some(),
    };
    to.start_script(&name, args.after(3), key_count, caller)
}

fn is_flush_mode(args: Arguments) -> bool {
    args.after(2).all(|it| is(it, "sync") || is(it, "async"))
}

fn script(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    match (&*args.at(1).to_ascii_lowercase(), args.len()) {
        (b"load", 3) => reply.bulk(&to.load_script(args.at(2))?),
        (b"exists", 3..) => {
            reply.begin_array(args.len() - 2);
            // This counts as a use, because clients ask just before they rely on the script.
            args.after(2)
                .for_each(|it| reply.boolean(to.scripts().touch(&parse_digest(it)).is_some()));
        }
        (b"flush", 2 | 3) if is_flush_mode(args) => {
            to.scripts().shrink_cache(0);
            reply.ok();
        }
        (b"kill", 2) => return Err(NOT_BUSY),
        _ => return Err(unknown_subcommand(args)),
    }
    Ok(())
}

fn function(to: &mut WriteContext, args: Arguments, reply: &mut RespWriter) -> RedisResult {
    let functions = to.scripts().function_count();
    to.budget.charge(VISIT_WORK * functions)?;

    match (&*args.at(1).to_ascii_lowercase(), args.len()) {
        (b"load", 3) => reply.bulk(to.load_library(args.at(2), false)?),
        (b"load", 4) if is(args.at(2), "replace") => reply.bulk(to.load_library(args.at(3), true)?),
        (b"delete", 3) => match to.scripts().remove_libraries(|name| name == args.at(2)) {
            0 => return Err(RedisError::Other("ERR Library not found")),
            _ => reply.ok(),
        },
        (b"flush", 2 | 3) if is_flush_mode(args) => {
            to.scripts().remove_libraries(|_| true);
            reply.ok();
        }
        (b"list", _) => {
            let mut options = args.after(2);
            let mut pattern = &b"*"[..];
            let mut has_code = false;
            let budget = to.budget;
            while let Some(option) = options.next() {
                if is(option, "withcode") {
                    has_code = true;
                } else {
                    pattern = options
                        .next()
                        .filter(|_| is(option, "libraryname"))
                        .ok_or(RedisError::Syntax)?
                }
            }

            let libraries = to.scripts().libraries();
            let names = glob::filter(pattern, libraries.keys().map(|it| &**it), budget)?;
            reply.begin_array(names.len());
            names
                .into_iter()
                .for_each(|name| describe(name, &libraries[name], has_code, reply));
        }
        (b"kill", 2) => return Err(NOT_BUSY),
        _ => return Err(unknown_subcommand(args)),
    }
    Ok(())
}

fn describe(name: &[u8], library: &Script, has_code: bool, reply: &mut RespWriter) {
    reply.begin_map(3 + usize::from(has_code));
    for word in [b"library_name", name, b"engine", b"LUA", b"functions"] {
        reply.bulk(word);
    }
    reply.begin_array(library.functions.len());
    for (name, flags) in &library.functions {
        reply.begin_map(3);
        for word in [b"name", &**name, b"description"] {
            reply.bulk(word);
        }
        reply.null();
        reply.bulk(b"flags");
        let flags = [
            ("no-writes", flags.is_read_only),
            ("allow-oom", flags.allows_oom),
        ];
        reply.texts(flags.iter().filter(|it| it.1).map(|it| it.0));
    }
    if has_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.source);
    }
}
