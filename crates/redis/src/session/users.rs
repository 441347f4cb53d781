//! `ACL`: RayOS's users in the terms of Redis, and what they were denied.
//!
//! Only the shell changes users.

use super::describe::{all_categories, commands_in};
use super::{RedisSession, SessionCall, SessionContext, unknown_subcommand};
use crate::acl::{DEFAULT_USER, StoreUser};
use crate::arguments::Arguments;
use crate::clients::RedisClients;
use crate::commands::{RedisCommand, find_command, is};
use crate::error::{RedisError, RedisResult};
use crate::number::integer;
use crate::resp::RespWriter;
use crate::sharding::keys_of;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Instant;

const DENIALS_MAX: usize = 64;
const OBJECT_BYTES_MAX: usize = 128;

/// An entry of `ACL LOG`.
pub(crate) struct AclDenial {
    /// The values of `DENIAL_FIELDS`. Denials in which they are equal share an entry.
    fields: [String; 4],
    count: usize,
    at: Instant,
    client: String,
}

const DENIAL_FIELDS: [&str; 4] = ["reason", "context", "object", "username"];

impl RedisSession {
    pub(super) fn is_admin(&self) -> bool {
        self.user.as_ref().is_none_or(|it| it.is_admin())
    }

    /// Records a request that was refused before it ran.
    pub(super) fn record_rejection(
        &mut self,
        args: Arguments<'_>,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        let Some(command) = find_command(args.at(0)) else {
            return;
        };
        self.command = command.name;
        clients.stats.of(command).rejected += 1;
        if let Some(user) = self.user.clone()
            && self.output.latest().starts_with(b"-NOPERM")
            && let Some((reason, object)) = denial(&user, command, args)
        {
            self.log_denial([reason, &object, &user.name], node, clients);
        }
    }

    pub(super) fn log_denial(
        &mut self,
        [reason, object, user]: [&str; 3],
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        self.update_info(true, node, clients);
        let context = self.transaction.as_ref().map_or("toplevel", |_| "multi");
        let fields = [reason, context, object, user].map(String::from);
        let log = &mut clients.denials;
        let client = clients.connections.get(&self.id);
        let earlier = log.iter().position(|it| it.fields == fields);
        let earlier = earlier.and_then(|at| log.remove(at));
        log.truncate(DENIALS_MAX - 1);
        log.push_front(AclDenial {
            fields,
            count: earlier.map_or(1, |it| it.count + 1),
            at: node.now,
            client: client.map_or_else(String::new, |it| it.line(self.id, node.now)),
        });
    }
}

/// If `user` may not run the request: whether a `key`, a `channel` or the `command` is the reason, and its name.
fn denial(
    user: &StoreUser,
    command: &RedisCommand,
    args: Arguments<'_>,
) -> Option<(&'static str, String)> {
    let reason = match user.check(command, args).err()? {
        error if error.contains("the keys") => "key",
        error if error.contains("the channels") => "channel",
        _ => return Some(("command", command.name.into())),
    };
    let is_allowed = |name: &[u8]| {
        user.prefixes
            .iter()
            .flatten()
            .any(|it| name.starts_with(it.as_bytes()))
    };
    let mut names = keys_of(args).chain(args.after(1));
    let name = names.find(|it| !is_allowed(it)).unwrap_or_default();
    let name = &name[..name.len().min(OBJECT_BYTES_MAX)];
    Some((reason, String::from_utf8_lossy(name).into()))
}

/// Looks up a user. The default user is `Some(None)`.
pub(super) fn find_user<'a>(
    name: &[u8],
    clients: &'a RedisClients,
) -> Option<Option<&'a StoreUser>> {
    match str::from_utf8(name).ok()? {
        DEFAULT_USER => Some(None),
        name => Some(Some(clients.users.get(name)?)),
    }
}

/// A user's flags, keys, channels and commands, as ACL rules.
fn rules(
    user: Option<&StoreUser>,
    node: &SessionContext<'_>,
    clients: &RedisClients,
) -> [String; 4] {
    let flags = match user {
        None if clients.is_default_user_disabled => "off",
        None if node.password.is_none() => "on nopass",
        _ => "on",
    };
    let prefixes = user.and_then(|it| it.prefixes.as_ref());
    let patterns = |sign| match prefixes {
        Some(all) => Vec::from_iter(all.iter().map(|it| format!("{sign}{it}*"))).join(" "),
        None => format!("{sign}*"),
    };
    let commands = match (user.is_none_or(|it| it.can_write), prefixes) {
        (true, None) => "+@all",
        (true, Some(_)) => "+@all -@admin",
        (false, _) => "+@all -@admin -@write",
    };
    [flags.into(), patterns('~'), patterns('&'), commands.into()]
}

pub(super) fn acl(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let action = call.args.at(1);
    let args = call.args.after(2);
    if is(action, "whoami") && args.len() == 0 {
        let user = session.user.clone();
        let name = user.as_ref().map_or(DEFAULT_USER, |it| &it.name);
        session.reply().bulk(name.as_bytes());
    } else if is(action, "log") && is(args.at(0), "reset") {
        call.clients.denials.clear();
        session.reply().ok();
    } else {
        session.long_reply(call.clients, |reply, clients, _| {
            query(call.args, call.node, clients, reply)
        });
    }
    Ok(())
}

fn query(
    request: Arguments<'_>,
    node: &SessionContext<'_>,
    clients: &RedisClients,
    reply: &mut RespWriter<'_>,
) -> RedisResult {
    let named = clients.users.values().filter(|it| it.name != DEFAULT_USER);
    let users = named
        .map(|it| (&*it.name, Some(&**it)))
        .chain([(DEFAULT_USER, None)]);

    let mut args = request.after(2);
    match (&*request.at(1).to_ascii_lowercase(), args.len()) {
        (b"users", 0) => reply.texts(users.map(|(name, _)| name)),
        (b"list", 0) => {
            let line =
                |(name, user)| format!("user {name} {}", rules(user, node, clients).join(" "));
            reply.texts(users.map(line));
        }
        (b"getuser", 1) => match find_user(args.at(0), clients) {
            Some(user) => write_user(rules(user, node, clients), reply),
            None => reply.null(),
        },
        (b"cat", 0) => reply.texts(all_categories()),
        (b"cat", 1) if all_categories().any(|it| is(args.at(0), it)) => {
            reply.texts(commands_in(args.at(0)))
        }
        (b"cat", 1) => return Err(not_found("Category", args.at(0))),
        (b"dryrun", 2..) => dry_run(args, clients, reply)?,
        (b"log", 0 | 1) => {
            let count = args.next().map_or(Ok(10), integer)?.max(0);
            let denials = clients.denials.iter().take(count as usize);
            reply.begin_array(denials.len());
            denials.for_each(|it| write_denial(it, node.now, reply));
        }
        (b"setuser" | b"deluser" | b"load" | b"save", _) => {
            return Err(RedisError::Other(
                "ERR users are managed in the RayOS shell: see user create, user store-password and user delete",
            ));
        }
        _ => return Err(unknown_subcommand(request)),
    }
    Ok(())
}

fn not_found(what: &str, name: &[u8]) -> RedisError {
    let name = name.escape_ascii();
    RedisError::format(format_args!("ERR {what} '{name}' not found"))
}

fn dry_run(args: Arguments<'_>, clients: &RedisClients, reply: &mut RespWriter<'_>) -> RedisResult {
    let user = find_user(args.at(0), clients).ok_or_else(|| not_found("User", args.at(0)))?;
    let command = find_command(args.at(1)).ok_or_else(|| not_found("Command", args.at(1)))?;
    command.check_arity(args.len() - 1)?;
    match user.and_then(|user| denial(user, command, args.after(1))) {
        None => reply.ok(),
        Some((reason, name)) => {
            let verb = if reason == "command" { "run" } else { "access" };
            reply.bulk_text(&format_args!(
                "This user has no permissions to {verb} the '{name}' {reason}"
            ));
        }
    }
    Ok(())
}

fn write_user([flags, keys, channels, commands]: [String; 4], reply: &mut RespWriter<'_>) {
    reply.begin_map(6);
    reply.bulk(b"flags");
    reply.texts(flags.split(' '));
    reply.bulk(b"passwords");
    reply.begin_array(0);
    for text in ["commands", &commands, "keys", &keys, "channels", &channels] {
        reply.bulk(text.as_bytes());
    }
    reply.bulk(b"selectors");
    reply.begin_array(0);
}

fn write_denial(denial: &AclDenial, now: Instant, reply: &mut RespWriter<'_>) {
    reply.begin_map(7);
    reply.bulk(b"count");
    reply.unsigned_integer(denial.count);
    for (name, value) in DENIAL_FIELDS.iter().zip(&denial.fields) {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"age-seconds");
    reply.double(now.since(denial.at).as_nanos() as f64 / 1e9);
    reply.bulk(b"client-info");
    reply.bulk(denial.client.trim_end().as_bytes());
}
