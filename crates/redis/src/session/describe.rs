//! Server introspection: `INFO` and `COMMAND`.

use super::{RedisSession, SessionCall};
use crate::STORE_DATABASES;
use crate::arguments::Arguments;
use crate::commands::{self, COMMAND_GROUPS, KeySpec, RedisCommand, RedisHandler, is};
use crate::entry::VISIT_WORK;
use crate::error::{RedisError, RedisResult};
use crate::resp::RespWriter;
use alloc::format;
use alloc::string::{String, ToString};

/// The Redis version whose commands and errors are implemented. Clients check that it is recent enough.
pub(crate) const VERSION: &str = "7.0.15";

pub(crate) fn info(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let (args, node, clients) = (call.args, call.node, call.clients);
    let used = node.state.data_bytes();
    let mut keyspace = String::new();
    for number in 0..STORE_DATABASES as u8 {
        if let Some(keys) = node.state.database(number).filter(|keys| !keys.is_empty()) {
            let (keys, expiring) = (keys.len(), keys.expiring());
            keyspace += &format!("db{number}:keys={keys},expires={expiring}\r\n");
        }
    }
    let waiting = clients.blocked();
    clients.work += VISIT_WORK * waiting;
    let counters = clients.counters;
    let redirects = node.state.directory().is_some_and(|it| it.redirects);
    let sections = [
        (
            "Server",
            format!(
                "redis_version:{VERSION}\r\nredis_mode:standalone\r\nos:RayOS {}\r\narch_bits:64\r\ntcp_port:{}\r\nuptime_in_seconds:{}\r\n",
                env!("CARGO_PKG_VERSION"),
                node.port,
                node.now.as_nanos() / 1_000_000_000
            ),
        ),
        (
            "Clients",
            format!(
                "connected_clients:{}\r\nblocked_clients:{}\r\n",
                clients.connected, waiting
            ),
        ),
        (
            "Memory",
            format!(
                "used_memory:{used}\r\nmaxmemory:{}\r\nmaxmemory_policy:{}\r\n",
                node.state.config().cap(node.quota),
                node.state.config().policy.name()
            ),
        ),
        ("Persistence", "loading:0\r\naof_enabled:1\r\n".to_string()),
        (
            "Stats",
            format!(
                "total_connections_received:{}\r\ntotal_commands_processed:{}\r\ntotal_error_replies:{}\r\nclient_connections_dropped:{}\r\n",
                counters.connections, counters.commands, counters.refused, counters.dropped
            ),
        ),
        (
            "Replication",
            format!("role:master\r\nrayos_node:{}\r\n", node.number),
        ),
        (
            "Cluster",
            format!("cluster_enabled:{}\r\n", u8::from(redirects)),
        ),
        ("Keyspace", keyspace),
    ];
    let is_all = ["all", "default", "everything"];
    let is_wanted = |title: &str| {
        let mut wanted = args.after(1);
        args.len() == 1 || wanted.any(|arg| is(arg, title) || is_all.iter().any(|all| is(arg, all)))
    };
    let mut text = String::new();
    for (title, lines) in sections.iter().filter(|(title, _)| is_wanted(title)) {
        let separator = if text.is_empty() { "" } else { "\r\n" };
        text += &format!("{separator}# {title}\r\n{lines}");
    }
    session.reply().bulk(text.as_bytes());
    Ok(())
}

pub(crate) fn command(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    session.long_reply(call.clients, |reply, _, _| {
        describe_commands(call.args, reply)
    });
    Ok(())
}

fn describe_commands(args: Arguments<'_>, reply: &mut RespWriter<'_>) -> RedisResult {
    let all = || COMMAND_GROUPS.iter().flat_map(|group| group.commands);
    let (action, names) = (args.at(1), args.after(2));
    if args.len() == 1 || (is(action, "info") && names.len() == 0) {
        reply.begin_array(all().count());
        all().for_each(|command| describe(command, reply));
    } else if is(action, "count") {
        reply.unsigned_integer(all().count());
    } else if is(action, "list") {
        reply.begin_array(all().count());
        all().for_each(|command| reply.bulk(command.name.as_bytes()));
    } else if is(action, "docs") {
        reply.begin_map(0);
    } else if is(action, "info") {
        reply.begin_array(names.len());
        for name in names {
            match commands::find_command(name) {
                Some(command) => describe(command, reply),
                None => reply.null_array(),
            }
        }
    } else if is(action, "getkeys") && names.len() > 0 {
        let command = commands::find_command(names.at(0));
        let command = command.ok_or(RedisError::Other("ERR Invalid command specified"))?;
        if command.check_arity(names.len()).is_err() {
            return Err(RedisError::Other(
                "ERR Invalid number of arguments specified for command",
            ));
        }
        if command.keys_of(names).next().is_none() {
            return Err(RedisError::Other("ERR The command has no key arguments"));
        }
        reply.array_of(|reply| command.keys_of(names).map(|key| reply.bulk(key)).count());
    } else {
        return Err(RedisError::Other(
            "ERR unknown subcommand or wrong number of arguments. Try COMMAND INFO.",
        ));
    }
    Ok(())
}

fn describe(command: &RedisCommand, reply: &mut RespWriter<'_>) {
    let kind = match command.run {
        RedisHandler::Read(_) => "readonly",
        RedisHandler::Write(_) => "write",
        RedisHandler::Session(_) => "loading",
    };
    let (first, last, step) = match command.keys {
        KeySpec::At(first, last, step) => (first, last, step),
        KeySpec::None | KeySpec::Counted(_) | KeySpec::Parsed(_) => (0, 0, 0),
    };
    let flags = [
        Some(kind),
        command.may_grow.then_some("denyoom"),
        command.blocking.map(|_| "blocking"),
        matches!(command.keys, KeySpec::Counted(_) | KeySpec::Parsed(_)).then_some("movablekeys"),
    ];
    reply.begin_array(10);
    reply.bulk(command.name.as_bytes());
    reply.integer(command.arity.into());
    reply.begin_set(flags.iter().flatten().count());
    flags.iter().flatten().for_each(|flag| reply.status(flag));
    for index in [first, last, step] {
        reply.integer(index.into());
    }
    // Write empty arrays for the ACL categories, tips, key specifications and subcommands. Redis 7 clients expect these
    // fields.
    (0..4).for_each(|_| reply.begin_array(0));
}
