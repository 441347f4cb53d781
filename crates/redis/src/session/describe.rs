//! `COMMAND`: describes the command table.

use super::{RedisSession, SessionCall, unknown_subcommand};
use crate::arguments::Arguments;
use crate::commands::{self, COMMAND_GROUPS, KeySpec, RedisCommand, RedisHandler, is};
use crate::entry::WorkBudget;
use crate::error::{RedisError, RedisResult};
use crate::glob;
use crate::resp::RespWriter;
use crate::sharding::keys_of;
use alloc::format;

/// The Redis version whose commands and errors are implemented. Clients check that it is recent enough.
pub(crate) const VERSION: &str = "7.0.15";

/// The ACL categories of command groups, each with words from the titles of its groups.
const GROUP_CATEGORIES: [(&str, &[&str]); 14] = [
    ("keyspace", &["Keys", "Expiry"]),
    ("string", &["Strings"]),
    ("hash", &["Hashes"]),
    ("list", &["Lists"]),
    ("set", &["Sets"]),
    ("sortedset", &["Sorted sets", "sorted sets"]),
    ("bitmap", &["Bitmaps"]),
    ("hyperloglog", &["HyperLogLog"]),
    ("geo", &["Geo"]),
    ("stream", &["Streams"]),
    ("pubsub", &["Messages", "Subscriptions"]),
    ("transaction", &["Transactions"]),
    ("scripting", &["Scripts", "Functions"]),
    ("connection", &["Connection"]),
];

pub(super) fn all_categories() -> impl Iterator<Item = &'static str> {
    let others = ["read", "write", "blocking", "admin"];
    GROUP_CATEGORIES.iter().map(|it| it.0).chain(others)
}

fn categories(command: &RedisCommand) -> impl Iterator<Item = &'static str> + Clone {
    let row = core::ptr::from_ref(command);
    let group = COMMAND_GROUPS
        .iter()
        .find(|it| it.commands.as_ptr_range().contains(&row));
    let is_in_title = |word: &&str| group.is_some_and(|it| it.title.contains(word));
    let of_group = GROUP_CATEGORIES
        .iter()
        .find(|it| it.1.iter().any(is_in_title));
    let access = match command.run {
        _ if ["acl", "config", "slowlog"].contains(&command.name) => Some("admin"),
        RedisHandler::Read(_) => Some("read"),
        RedisHandler::Write(_) => Some("write"),
        RedisHandler::Session(_) => None,
    };
    let blocking = command.blocking.map(|_| "blocking");
    [access, of_group.map(|it| it.0), blocking]
        .into_iter()
        .flatten()
}

pub(super) fn commands_in(category: &[u8]) -> impl Iterator<Item = &'static str> {
    let all = COMMAND_GROUPS.iter().flat_map(|group| group.commands);
    all.filter(|command| categories(command).any(|it| is(category, it)))
        .map(|command| command.name)
}

pub(crate) fn command(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    session.long_reply(call.clients, |reply, _, budget| {
        describe_commands(call.args, reply, budget)
    });
    Ok(())
}

fn describe_commands(
    args: Arguments<'_>,
    reply: &mut RespWriter<'_>,
    budget: &WorkBudget,
) -> RedisResult {
    let all = || COMMAND_GROUPS.iter().flat_map(|group| group.commands);
    let action = args.at(1);
    let names = args.after(2);

    if args.len() == 1 || (is(action, "info") && names.len() == 0) {
        reply.begin_array(all().count());
        all().for_each(|command| describe(command, reply));
    } else if is(action, "count") {
        reply.unsigned_integer(all().count());
    } else if is(action, "list") {
        let all = all().map(|it| it.name.as_bytes());
        let value = names.at(2).to_ascii_lowercase();
        match &*names.at(1).to_ascii_lowercase() {
            _ if names.len() == 0 => reply.texts(all),
            _ if names.len() != 3 || !is(names.at(0), "filterby") => {
                return Err(RedisError::Syntax);
            }
            b"aclcat" => reply.texts(commands_in(&value)),
            b"pattern" => reply.texts(glob::filter(&value, all, budget)?.iter()),
            b"module" => reply.begin_array(0),
            _ => return Err(RedisError::Syntax),
        }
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
        if keys_of(names).next().is_none() {
            return Err(RedisError::Other("ERR The command has no key arguments"));
        }

        reply.texts(keys_of(names));
    } else {
        // This includes `DOCS`: after an error, `redis-cli` uses its built-in help.
        return Err(unknown_subcommand(args));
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
        // Cluster clients route shard channels like keys.
        _ if command.name == "spublish" => (1, 1, 1),
        _ if ["ssubscribe", "sunsubscribe"].contains(&command.name) => (1, -1, 1),
        KeySpec::Counted(2) if command.name.ends_with("store") => (1, 1, 1),
        KeySpec::None | KeySpec::Counted(_) | KeySpec::Parsed(_) => (0, 0, 0),
    };

    let categories = categories(command);
    let flags = [
        Some(kind),
        categories.clone().find(|it| *it == "pubsub"),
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

    reply.begin_set(categories.clone().count());
    categories.for_each(|it| reply.status(&format!("@{it}")));
    // Redis 7 clients expect tips, key specifications and subcommands.
    (0..3).for_each(|_| reply.begin_array(0));
}
