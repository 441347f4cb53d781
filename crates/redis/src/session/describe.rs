//! What clients ask about the server: `INFO`, `COMMAND`, `CONFIG GET`.

use super::{Node, Session};
use crate::arguments::Arguments;
use crate::budget::VISIT_WORK;
use crate::clients::Clients;
use crate::commands::{self, Command, GROUPS, Keys, Run};
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::{STORE_COMMAND_BYTES_MAX, STORE_DATABASES, glob};
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};

/// The version of Redis whose commands and errors these are; clients look whether it is new enough.
pub const VERSION: &str = "7.0.15";

fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

pub fn info(
    session: &mut Session,
    words: Arguments<'_>,
    node: &Node<'_>,
    clients: &mut Clients,
) -> Result<(), Refusal> {
    let used = node.state.bytes();
    let mut keyspace = String::new();
    for number in 0..STORE_DATABASES as u8 {
        if let Some(keys) = node.state.database(number).filter(|keys| !keys.is_empty()) {
            let (keys, expiring) = (keys.len(), keys.expiring());
            keyspace += &format!("db{number}:keys={keys},expires={expiring}\r\n");
        }
    }
    let waiting = clients.waiting();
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
                "used_memory:{used}\r\nmaxmemory:{}\r\nmaxmemory_policy:noeviction\r\n",
                node.quota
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
        let mut wanted = words.after(1);
        words.len() == 1
            || wanted.any(|word| is(word, title) || is_all.iter().any(|all| is(word, all)))
    };
    let mut text = String::new();
    for (title, lines) in sections.iter().filter(|(title, _)| is_wanted(title)) {
        let gap = if text.is_empty() { "" } else { "\r\n" };
        text += &format!("{gap}# {title}\r\n{lines}");
    }
    session.reply().bulk(text.as_bytes());
    Ok(())
}

pub fn config(
    session: &mut Session,
    words: Arguments<'_>,
    node: &Node<'_>,
    clients: &mut Clients,
) -> Result<(), Refusal> {
    if !is(words.at(1), "get") || words.len() < 3 {
        return Err(Refusal::Other("ERR only CONFIG GET is possible"));
    }
    let settings = [
        ("appendonly", "yes".to_string()),
        ("databases", STORE_DATABASES.to_string()),
        ("maxmemory", node.quota.to_string()),
        ("maxmemory-policy", "noeviction".to_string()),
        ("notify-keyspace-events", String::new()),
        ("port", node.port.to_string()),
        ("proto-max-bulk-len", STORE_COMMAND_BYTES_MAX.to_string()),
        ("save", String::new()),
        ("timeout", "0".to_string()),
    ];
    session.long_reply(clients, |reply, _, budget| {
        let mut wanted = BTreeSet::new();
        for pattern in words.after(2) {
            let names = settings.iter().map(|(name, _)| name.as_bytes());
            wanted.extend(glob::filter(&pattern.to_ascii_lowercase(), names, budget)?);
        }
        reply.map(wanted.len());
        for (name, value) in settings
            .iter()
            .filter(|(name, _)| wanted.contains(name.as_bytes()))
        {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
        Ok(())
    });
    Ok(())
}

pub fn command(
    session: &mut Session,
    words: Arguments<'_>,
    _: &Node<'_>,
    clients: &mut Clients,
) -> Result<(), Refusal> {
    session.long_reply(clients, |reply, _, _| describe_commands(words, reply));
    Ok(())
}

fn describe_commands(words: Arguments<'_>, reply: &mut Reply<'_>) -> Result<(), Refusal> {
    let all = || GROUPS.iter().flat_map(|group| group.commands);
    let (action, names) = (words.at(1), words.after(2));
    if words.len() == 1 || (is(action, "info") && names.len() == 0) {
        reply.array(all().count());
        all().for_each(|command| describe(command, reply));
    } else if is(action, "count") {
        reply.count(all().count());
    } else if is(action, "list") {
        reply.array(all().count());
        all().for_each(|command| reply.bulk(command.name.as_bytes()));
    } else if is(action, "docs") {
        reply.map(0);
    } else if is(action, "info") {
        reply.array(names.len());
        for name in names {
            match commands::find(name) {
                Some(command) => describe(command, reply),
                None => reply.null_array(),
            }
        }
    } else if is(action, "getkeys") && names.len() > 0 {
        let command = commands::find(names.at(0));
        let command = command.ok_or(Refusal::Other("ERR Invalid command specified"))?;
        if command.check(names.len()).is_err() {
            return Err(Refusal::Other(
                "ERR Invalid number of arguments specified for command",
            ));
        }
        if command.keys_of(names).next().is_none() {
            return Err(Refusal::Other("ERR The command has no key arguments"));
        }
        reply.array_of(|reply| command.keys_of(names).map(|key| reply.bulk(key)).count());
    } else {
        return Err(Refusal::Other(
            "ERR unknown subcommand or wrong number of arguments. Try COMMAND INFO.",
        ));
    }
    Ok(())
}

fn describe(command: &Command, reply: &mut Reply<'_>) {
    let kind = match command.run {
        Run::Read(_) => "readonly",
        Run::Write(_) => "write",
        Run::Session(_) => "loading",
    };
    let (first, last, step) = match command.keys {
        Keys::At(first, last, step) => (first, last, step),
        Keys::None | Keys::Counted(_) => (0, 0, 0),
    };
    let flags = [
        Some(kind),
        command.may_grow.then_some("denyoom"),
        command.waits.map(|_| "blocking"),
        matches!(command.keys, Keys::Counted(_)).then_some("movablekeys"),
    ];
    reply.array(10);
    reply.bulk(command.name.as_bytes());
    reply.integer(command.arity.into());
    reply.set(flags.iter().flatten().count());
    flags.iter().flatten().for_each(|flag| reply.status(flag));
    for place in [first, last, step] {
        reply.integer(place.into());
    }
    // Categories, tips, places of keys and subcommands, which clients expect since Redis 7.
    (0..4).for_each(|_| reply.array(0));
}
