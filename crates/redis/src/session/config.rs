//! `CONFIG GET` and `CONFIG SET`.

use super::{Batch, BatchKind, Phase, RedisSession, SessionCall, SessionContext};
use crate::arguments::Arguments;
use crate::entry::EntryBuilder;
use crate::error::{RedisError, RedisResult};
use crate::{STORE_COMMAND_BYTES_MAX, STORE_DATABASES, glob};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::sorted::{SortedMap, SortedSet};

pub(super) fn config(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    match (&*call.args.at(1).to_ascii_lowercase(), call.args.len()) {
        (b"get", 3..) => get(session, call),
        (b"set", 4..) => set(session, call),
        (b"get", _) => Err(RedisError::Arity("config|get")),
        (b"set", _) => Err(RedisError::Arity("config|set")),
        (b"resetstat", 2) => super::info::reset_stats(session, call),
        // The settings are on disk already.
        (b"rewrite", 2) => super::routing::accept(session, call),
        _ => Err(RedisError::Other("ERR unknown subcommand. Try CONFIG GET.")),
    }
}

fn get(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let config = call.node.state.config();
    let mut settings = SortedMap::from(config.settings());
    settings.extend([
        ("appendonly", "yes".to_string()),
        ("databases", STORE_DATABASES.to_string()),
        ("maxmemory", config.cap(call.node.quota).to_string()),
        ("port", call.node.port.to_string()),
        ("proto-max-bulk-len", STORE_COMMAND_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_string()),
    ]);
    session.long_reply(call.clients, |reply, _, budget| {
        let mut wanted = SortedSet::new();
        for pattern in call.args.after(2) {
            let names = settings.keys().map(|name| name.as_bytes());
            wanted.extend(glob::filter(&pattern.to_ascii_lowercase(), names, budget)?);
        }
        reply.begin_map(wanted.len());
        for (name, value) in settings
            .iter()
            .filter(|it| wanted.contains(it.0.as_bytes()))
        {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
        Ok(())
    });
    Ok(())
}

/// Adds the command that stands for a `CONFIG SET` in the log.
pub(super) fn push_settings(
    builder: &mut EntryBuilder,
    args: Arguments<'_>,
    node: &SessionContext<'_>,
) -> RedisResult {
    // Invalid settings stay out of the log, where a later version might accept them.
    node.state.config().with(args.after(2))?;
    let mut args: Vec<_> = args.collect();
    args[0] = b"rayos.config";
    builder.push_args(&args);
    Ok(())
}

fn set(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let mut builder = EntryBuilder::new(session.protocol, session.database);
    push_settings(&mut builder, call.args, call.node)?;
    session.batch = Some(Batch {
        builder,
        kind: BatchKind::Writes,
    });
    session.phase = Phase::Ready;
    Ok(())
}
