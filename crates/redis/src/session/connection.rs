//! Commands about the connection itself.

use super::{Phase, RedisSession, SessionCall, SessionContext};
use super::{client, describe, info, slowlog, users};
use crate::acl::DEFAULT_USER;
use crate::buffers::BufferAccount;
use crate::clients::RedisClients;
use crate::commands::{RedisCommand, database, is, local};
use crate::error::{RedisError, RedisResult};
use crate::number::integer;
use crate::resp::{RespVersion, RespWriter};
use rayos_base::digest::sha256;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    local("auth", -2, auth),
    local("hello", -1, hello),
    local("acl", -2, users::acl).note("`WHOAMI`, `USERS`, `LIST`, `GETUSER`, `CAT`, `DRYRUN`, `LOG`; see [Users](#users)"),
    local("ping", -1, ping),
    local("echo", 2, |session, call| {
        session.reply().bulk(call.args.at(1));
        Ok(())
    }),
    local("select", 2, select).since(6),
    local("quit", -1, |session, _| {
        session.reply().ok();
        session.phase = Phase::Closing;
        Ok(())
    }),
    local("reset", 1, reset),
    local("client", -2, client::client).note("covers the connections of this node; no `PAUSE` or `TRACKING`; `NO-EVICT` and `NO-TOUCH` have no effect"),
    local("command", -1, describe::command).note("`COUNT`, `GETKEYS`, `INFO`, `LIST`; `redis-cli` uses its own help in place of `DOCS`"),
    local("config", -2, super::config::config).note("a few [settings](#settings), for the whole cluster"),
    local("info", -1, info::info),
    local("slowlog", -2, slowlog::slowlog).note("measures the time from request to reply; see [Monitoring](#monitoring)"),
    local("shutdown", -1, |_, _| Err(RedisError::Other("ERR the store is part of the node; see poweroff in the RayOS shell"))).note("refused"),
    local("latency", -2, |session, call| {
        match &*call.args.at(1).to_ascii_lowercase() {
            b"latest" | b"history" => session.reply().begin_array(0),
            b"histogram" => session.reply().begin_map(0),
            _ => return Err(super::unknown_subcommand(call.args)),
        }
        Ok(())
    })
    .note("has no events, as in Redis with its monitor off"),
    local("time", 1, time),
    local("save", 1, super::routing::accept).note("has no effect: what was answered is on disk"),
    local("wait", 3, |session, call| {
        integer(call.args.at(1)).and(integer(call.args.at(2)))?;
        session.reply().integer(call.node.replicas.into());
        Ok(())
    })
    .note("returns at once: what was answered is on the disks of a majority of the nodes"),
    local("role", 1, |session, _| {
        let mut reply = session.reply();
        reply.begin_array(3);
        reply.bulk(b"master");
        reply.integer(0);
        reply.begin_array(0);
        Ok(())
    })
    .note("every node is a master, because every node accepts writes"),
];

/// Whether `command` is allowed before `AUTH`.
pub(crate) fn is_allowed_before_auth(command: &RedisCommand) -> bool {
    ["auth", "hello", "quit", "reset"].contains(&command.name)
}

impl RedisSession {
    pub(super) const fn needs_login(
        &self,
        node: &SessionContext<'_>,
        clients: &RedisClients,
    ) -> bool {
        !self.is_authenticated && (node.password.is_some() || clients.is_default_user_disabled)
    }

    /// Ends the session if its user's password or rights have changed, and returns whether it did.
    ///
    /// The session cannot go on, because its transaction, subscriptions and blocked command were checked earlier.
    pub fn maybe_revoke(&mut self, clients: &mut RedisClients) -> bool {
        let user = self.user.as_ref();
        let is_revoked = user.is_some_and(|it| clients.users.get(&it.name) != user);
        if is_revoked {
            self.unsubscribe_all(clients);
            self.drop_client(clients);
        }
        is_revoked
    }

    /// Returns whether `command` is a login that must wait because the client's address has sent too many wrong
    /// passwords.
    pub(super) fn is_throttled(
        &mut self,
        command: &RedisCommand,
        node: &SessionContext<'_>,
        clients: &RedisClients,
    ) -> bool {
        let is_login = ["auth", "hello"].contains(&command.name);
        let peer = self.peer.filter(|_| is_login);
        let next_try = peer.and_then(|peer| clients.offenders.next_attempt_at(peer.ip(), node.now));
        self.throttled_until = next_try;
        next_try.is_some()
    }

    fn log_in(
        &mut self,
        user: &[u8],
        password: &[u8],
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) -> RedisResult {
        let name = str::from_utf8(user).unwrap_or_default();
        let named = clients
            .users
            .get(name)
            .filter(|_| name != DEFAULT_USER)
            .cloned();

        // Comparing hashes takes a time that says nothing about the password.
        let is_valid = match (&named, sha256(&[password])) {
            (Some(named), hash) => named.password_sha256 == hash,
            _ if name != DEFAULT_USER || clients.is_default_user_disabled => false,
            _ => node.password.is_none_or(|it| it.matches(password)),
        };

        let peer = self.peer.map(|peer| peer.ip());
        if !is_valid {
            // An unknown name may be a password in the wrong place.
            let shown = users::find_user(user, clients).map_or("(unknown)", |_| name);
            self.log_denial(["auth", "AUTH", shown], node, clients);
            if let Some(peer) = peer {
                clients
                    .offenders
                    .report_failure(peer, node.now, &[user, password]);
            }
            if peer.is_some_and(|peer| clients.offenders.on_failure(peer, node.now)) {
                // Close the connection, so that other clients at that address also get a chance to log in.
                self.phase = Phase::Closing;
            }
            return Err(RedisError::Other(
                "WRONGPASS invalid username-password pair or user is disabled.",
            ));
        }

        if let Some(peer) = peer.filter(|_| node.password.is_some() || named.is_some()) {
            clients.offenders.report_success(peer, node.now);
        }
        self.switch_account(BufferAccount::of(named.as_deref()), clients)?;
        if self.user != named {
            // The previous user's subscriptions could no longer be revoked.
            self.unsubscribe_all(clients);
        }

        self.is_authenticated = true;
        self.user = named;
        Ok(())
    }
}

fn auth(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let (user, password) = match call.args.len() {
        2 => (DEFAULT_USER.as_bytes(), call.args.at(1)),
        3 => (call.args.at(1), call.args.at(2)),
        _ => return Err(RedisError::Syntax),
    };
    if call.node.password.is_none()
        && !call.clients.is_default_user_disabled
        && call.args.len() == 2
    {
        return Err(RedisError::Other(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        ));
    }
    session.log_in(user, password, call.node, call.clients)?;
    session.reply().ok();
    Ok(())
}

fn hello(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let mut options = call.args.after(1);
    let protocol = match options.next().map(integer) {
        None => session.protocol,
        Some(Ok(2)) => RespVersion::Resp2,
        Some(Ok(3)) => RespVersion::Resp3,
        Some(Ok(_)) => return Err(RedisError::Other("NOPROTO unsupported protocol version")),
        Some(Err(_)) => {
            return Err(RedisError::Other(
                "ERR Protocol version is not an integer or out of range",
            ));
        }
    };

    let mut name = None;
    while let Some(option) = options.next() {
        if is(option, "auth") && options.len() >= 2 {
            let user = options.at(0);
            let password = options.at(1);
            options = options.after(2);
            session.log_in(user, password, call.node, call.clients)?;
        } else if is(option, "setname") && options.len() >= 1 {
            name = options.next();
        } else {
            return Err(RedisError::Other("ERR Syntax error in HELLO option"));
        }
    }

    if session.needs_login(call.node, call.clients) {
        return Err(RedisError::Other(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol version at the same time",
        ));
    }

    if let Some(name) = name {
        session.set_label(|it| &mut it.name, name, call.clients)?;
    }
    session.protocol = protocol;

    let id = session.id as i64;
    let mut reply = session.reply();
    reply.begin_map(7);
    for (field, value) in [("server", "redis"), ("version", describe::VERSION)] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"proto");
    reply.integer(protocol as i64);
    reply.bulk(b"id");
    reply.integer(id);
    for (field, value) in [("mode", "standalone"), ("role", "master")] {
        reply.bulk(field.as_bytes());
        reply.bulk(value.as_bytes());
    }
    reply.bulk(b"modules");
    reply.begin_array(0);
    Ok(())
}

fn ping(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    if call.args.len() > 2 {
        return Err(RedisError::Arity("ping"));
    }
    let is_subscribed = session.protocol == RespVersion::Resp2 && !session.subscriptions.is_empty();
    let mut reply = session.reply();
    if is_subscribed {
        reply.begin_array(2);
        reply.bulk(b"pong");
        reply.bulk(call.args.at(1));
    } else if call.args.len() == 2 {
        reply.bulk(call.args.at(1));
    } else {
        reply.status("PONG");
    }
    Ok(())
}

pub(crate) fn parse_database(arg: &[u8]) -> RedisResult<u8> {
    database(integer(arg).or(Err(RedisError::Other("ERR invalid DB index")))?)
}

fn select(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    session.database = parse_database(call.args.at(1))?;
    session.reply().ok();
    Ok(())
}

fn reset(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    session.unsubscribe_all(call.clients);
    session.transaction = None;
    session.unwatch();
    session.database = 0;
    session.protocol = RespVersion::Resp2;
    session.set_label(|it| &mut it.name, b"", call.clients)?;
    session.is_reply_off = false;
    session.output.is_muted = false;
    session.is_authenticated = false;
    session.user = None;
    // Until the next login, the account goes on paying for the replies that it has not read.
    if !session.needs_login(call.node, call.clients) {
        session.switch_account(None, call.clients)?;
    }
    session.reply().status("RESET");
    Ok(())
}

fn time(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    write_time(call.node.now_ms, &mut session.reply());
    Ok(())
}

pub(crate) fn write_time(now_ms: u64, reply: &mut RespWriter<'_>) {
    reply.begin_array(2);
    reply.bulk_text(&(now_ms / 1000));
    reply.bulk_text(&(now_ms % 1000 * 1000));
}
