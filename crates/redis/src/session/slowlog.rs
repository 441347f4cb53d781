//! `SLOWLOG`: requests that waited long for their replies.

use super::client::address_text;
use super::{RedisSession, SessionCall, SessionContext, unknown_subcommand};
use crate::arguments::{Arguments, push_arg};
use crate::clients::RedisClients;
use crate::commands::is;
use crate::error::{RedisError, RedisResult};
use crate::number::integer;
use crate::resp::RespWriter;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::vec::Vec;
use core::net::SocketAddr;

/// The log's memory, whatever `slowlog-max-len` says.
const BYTES_MAX: usize = 128 * 1024;
const ARGS_MAX: usize = 32;
const ARG_BYTES_MAX: usize = 128;

#[derive(Default)]
pub(crate) struct SlowLog {
    /// The newest entry comes first.
    entries: VecDeque<SlowRequest>,
    bytes: usize,
    next_id: usize,
}

/// Under load every request is slow, so an entry is formatted only when it is shown.
struct SlowRequest {
    id: usize,
    at_ms: u64,
    elapsed_us: i64,
    peer: Option<SocketAddr>,
    /// The client's name, then `count` shortened arguments.
    texts: Vec<u8>,
    count: usize,
}

impl SlowRequest {
    const fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.texts.capacity()
    }

    fn write(&self, reply: &mut RespWriter<'_>) {
        let texts = Arguments::new(1 + self.count, &self.texts);
        reply.begin_array(6);
        reply.unsigned_integer(self.id);
        reply.integer((self.at_ms / 1000) as i64);
        reply.integer(self.elapsed_us);
        reply.texts(texts.after(1));
        reply.bulk(address_text(self.peer).as_bytes());
        reply.bulk(texts.at(0));
    }
}

impl RedisSession {
    /// Logs the first of `commands`, which were answered together just now, if that took too long.
    pub(super) fn log_if_slow<'a>(
        &self,
        mut commands: impl Iterator<Item = Arguments<'a>>,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        let config = node.state.config();
        let elapsed_us = (node.now.since(self.started_at).as_nanos() / 1000) as i64;
        if !(0..=elapsed_us).contains(&config.slowlog_slower_than_us) {
            return;
        }
        let (Some(args), Some(client)) = (commands.next(), clients.connections.get(&self.id))
        else {
            return;
        };

        let log = &mut clients.slow_log;
        let mut texts = Vec::with_capacity(128);
        push_arg(&mut texts, client.name.as_bytes());
        push_shortened(args, &mut texts);
        let entry = SlowRequest {
            id: log.next_id,
            at_ms: node.now_ms,
            elapsed_us,
            peer: self.peer,
            texts,
            count: args.len().min(ARGS_MAX),
        };

        log.next_id += 1;
        log.bytes += entry.size_bytes();
        log.entries.push_front(entry);
        while log.bytes > BYTES_MAX || log.entries.len() > config.slowlog_len_max {
            log.bytes -= log.entries.pop_back().map_or(0, |it| it.size_bytes());
        }
    }
}

/// The number of leading arguments that cannot be passwords.
fn public_count(mut args: Arguments<'_>) -> usize {
    let names_secret = |arg: &[u8]| arg.windows(4).any(|it| is(it, "pass") || is(it, "auth"));
    match args.at(0) {
        name if is(name, "acl") || is(name, "hello") => 2,
        name if is(name, "auth") => 1,
        name if is(name, "config") => args.position(names_secret).map_or(usize::MAX, |at| at + 1),
        _ => usize::MAX,
    }
}

fn push_shortened(args: Arguments<'_>, out: &mut Vec<u8>) {
    let public_count = public_count(args);
    for (index, arg) in args.take(ARGS_MAX).enumerate() {
        if index + 1 == ARGS_MAX && args.len() > ARGS_MAX {
            push_arg(
                out,
                format!("... ({} more arguments)", args.len() - index).as_bytes(),
            );
        } else if index >= public_count {
            push_arg(out, b"(redacted)");
        } else if arg.len() > ARG_BYTES_MAX {
            let rest = format!("... ({} more bytes)", arg.len() - ARG_BYTES_MAX);
            push_arg(out, &[&arg[..ARG_BYTES_MAX], rest.as_bytes()].concat());
        } else {
            push_arg(out, arg);
        }
    }
}

pub(super) fn slowlog(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    const BAD_COUNT: &str = "ERR count should be greater than or equal to -1";
    let log = &mut call.clients.slow_log;
    let mut args = call.args.after(2);
    match (&*call.args.at(1).to_ascii_lowercase(), args.len()) {
        (b"len", 0) => session.reply().unsigned_integer(log.entries.len()),
        (b"reset", 0) => {
            (log.entries, log.bytes) = Default::default();
            session.reply().ok();
        }
        (b"get", 0 | 1) => {
            let count = match args.next().map_or(Ok(10), integer) {
                Ok(-1) => usize::MAX,
                Ok(count @ 0..) => count as usize,
                _ => return Err(RedisError::Other(BAD_COUNT)),
            };
            session.long_reply(call.clients, |reply, clients, _| {
                let entries = clients.slow_log.entries.iter().take(count);
                reply.begin_array(entries.len());
                entries.for_each(|entry| entry.write(reply));
                Ok(())
            });
        }
        _ => return Err(unknown_subcommand(call.args)),
    }
    Ok(())
}
