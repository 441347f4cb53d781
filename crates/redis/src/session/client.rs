//! `CLIENT`: lists, names, unblocks and closes the connections of this node.
//!
//! A session cannot reach the others, so each keeps a `ClientInfo` in `RedisClients`, and they send each other events.

use super::memory::NO_MEMORY;
use super::{Phase, RedisSession, SessionCall, SessionContext, unknown_subcommand};
use crate::acl::{DEFAULT_USER, StoreUser};
use crate::arguments::Arguments;
use crate::buffers::BufferAccount;
use crate::clients::{ClientId, GUARANTEED_BYTES, RedisClientEvent, RedisClients};
use crate::commands::is;
use crate::entry::{BYTE_WORK, VISIT_WORK};
use crate::error::{RedisError, RedisResult};
use crate::number::integer;
use crate::resp::RespVersion;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;
use rayos_base::time::Instant;

/// The memory of a `ClientInfo` and its place in the map, without its labels.
pub(super) const CLIENT_INFO_BYTES: usize = size_of::<ClientInfo>() + 48;

/// What other clients can learn about a connection.
#[derive(Default)]
pub struct ClientInfo {
    /// The address to which the client has connected, set by the server if known.
    pub local: Option<SocketAddr>,
    peer: Option<SocketAddr>,
    pub(super) name: Box<str>,
    library: Box<str>,
    library_version: Box<str>,
    user: Option<Arc<StoreUser>>,
    /// The account that pays for messages to this connection.
    pub(crate) account: Option<BufferAccount>,
    connected_at: Option<Instant>,
    active_at: Instant,
    command: Option<&'static str>,
    protocol: RespVersion,
    database: u8,
    is_blocked: bool,
    subscriptions: [u32; 3],
    /// The number of commands since `MULTI`.
    queued: Option<u32>,
    output_bytes: u32,
    total_bytes: u32,
}

impl ClientInfo {
    fn user_name(&self) -> &str {
        self.user.as_ref().map_or(DEFAULT_USER, |it| &it.name)
    }

    fn is_subscribed(&self) -> bool {
        self.subscriptions != [0; 3]
    }

    /// The line of `CLIENT LIST`. Libraries expect the sizes of buffers that only Redis has; they are 0.
    pub(super) fn line(&self, id: ClientId, now: Instant) -> String {
        let seconds = |since| now.since(since).as_nanos() / 1_000_000_000;
        let [sub, psub, ssub] = self.subscriptions;
        let flags = [
            ('P', self.is_subscribed()),
            ('x', self.queued.is_some()),
            ('b', self.is_blocked),
        ];
        let flags: String = flags.iter().filter(|it| it.1).map(|it| it.0).collect();

        format!(
            "id={id} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={sub} psub={psub} ssub={ssub} \
             multi={} qbuf=0 qbuf-free=0 argv-mem=0 obl=0 oll=0 omem={} tot-mem={} cmd={} user={} redir=-1 resp={} \
             lib-name={} lib-ver={}\n",
            address_text(self.peer),
            address_text(self.local),
            self.name,
            self.connected_at.map_or(0, seconds),
            self.connected_at
                .map_or(0, |it| seconds(it.max(self.active_at))),
            if flags.is_empty() { "N" } else { &flags },
            self.database,
            self.queued.map_or(-1, i64::from),
            self.output_bytes,
            self.total_bytes,
            self.command.unwrap_or("NULL"),
            self.user_name(),
            self.protocol as u8,
            self.library,
            self.library_version,
        )
    }
}

pub(super) fn address_text(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "unknown:0".into(), |it| it.to_string())
}

impl RedisSession {
    /// Updates this connection's `ClientInfo`. `is_active` says that it has just sent a command.
    pub(super) fn update_info(
        &mut self,
        is_active: bool,
        node: &SessionContext<'_>,
        clients: &mut RedisClients,
    ) {
        let is_blocked = self.has_blocked();
        let is_settled = !is_blocked && self.output.len() <= GUARANTEED_BYTES;
        // A request takes several steps, and only one of them should pay for the lookup.
        if core::mem::replace(&mut self.is_info_settled, is_settled) && is_settled && !is_active {
            return;
        }
        let Some(info) = clients.connections.get_mut(&self.id) else {
            return;
        };
        info.connected_at.get_or_insert(node.now);
        if is_active {
            info.active_at = node.now;
            info.command = Some(self.command);
        }
        info.user.clone_from(&self.user);
        info.peer = self.peer;
        info.protocol = self.protocol;
        info.database = self.database;
        info.is_blocked = is_blocked;
        info.subscriptions = self.subscriptions.counts();
        info.queued = self.transaction.as_ref().map(|it| it.len() as u32);
        info.output_bytes = self.output.len() as u32;
        info.total_bytes = self.accounted as u32;
    }

    /// Sets the name of the connection, or the name or version of its library.
    pub(super) fn set_label(
        &mut self,
        label: fn(&mut ClientInfo) -> &mut Box<str>,
        text: &[u8],
        clients: &mut RedisClients,
    ) -> RedisResult {
        if text.len() > 512 {
            return Err(RedisError::Other("ERR client names have at most 512 bytes"));
        }
        if !text.iter().all(u8::is_ascii_graphic) {
            return Err(RedisError::Other(
                "ERR Client names cannot contain spaces, newlines or special characters.",
            ));
        }
        if let Some(info) = clients.connections.get_mut(&self.id) {
            *label(info) = String::from_utf8_lossy(text).into();
            self.label_bytes = info.name.len() + info.library.len() + info.library_version.len();
        }
        Ok(())
    }

    /// The connections that pass `filter` and that this client may see.
    fn select_clients(
        &self,
        filter: &ClientFilter<'_>,
        clients: &mut RedisClients,
    ) -> Vec<ClientId> {
        clients.work += VISIT_WORK * clients.connections.len();
        let all = clients.connections.iter();
        all.filter(|(id, info)| self.can_see(**id) && filter.matches(**id, info))
            .map(|(id, _)| *id)
            .collect()
    }

    fn can_see(&self, id: ClientId) -> bool {
        id == self.id || self.is_admin()
    }
}

#[derive(Default)]
struct ClientFilter<'a> {
    ids: Option<BTreeSet<ClientId>>,
    except: Option<ClientId>,
    kind: Option<&'a [u8]>,
    user: Option<&'a [u8]>,
    peer: Option<SocketAddr>,
    local: Option<SocketAddr>,
}

impl ClientFilter<'_> {
    fn matches(&self, id: ClientId, info: &ClientInfo) -> bool {
        let kind = if info.is_subscribed() {
            "pubsub"
        } else {
            "normal"
        };
        self.ids.as_ref().is_none_or(|it| it.contains(&id))
            && self.except != Some(id)
            && self.kind.is_none_or(|it| is(it, kind))
            && self.user.is_none_or(|it| it == info.user_name().as_bytes())
            && self.peer.is_none_or(|it| info.peer == Some(it))
            && self.local.is_none_or(|it| info.local == Some(it))
    }
}

fn parse_kind(arg: &[u8]) -> RedisResult<&[u8]> {
    let kinds = ["normal", "pubsub", "master", "replica", "slave"];
    let unknown = || {
        RedisError::format(format_args!(
            "ERR Unknown client type '{}'",
            arg.escape_ascii()
        ))
    };
    kinds
        .iter()
        .any(|it| is(arg, it))
        .then_some(arg)
        .ok_or_else(unknown)
}

/// An invalid address becomes one that no connection has.
fn parse_address(arg: &[u8]) -> SocketAddr {
    let address = str::from_utf8(arg).ok().and_then(|it| it.parse().ok());
    address.unwrap_or_else(|| ([0; 4], 0).into())
}

fn parse_id(arg: &[u8], error: &'static str) -> RedisResult<ClientId> {
    let id = integer(arg).ok().filter(|it| *it > 0);
    Ok(id.ok_or(RedisError::Other(error))? as ClientId)
}

pub(super) fn client(session: &mut RedisSession, call: SessionCall<'_>) -> RedisResult {
    let id = session.id;
    let args = call.args.after(2);
    let clients = call.clients;
    session.update_info(true, call.node, clients);

    match (&*call.args.at(1).to_ascii_lowercase(), args.len()) {
        (b"id", 0) => session.reply().integer(id as i64),
        (b"getname", 0) => {
            let name = clients.connections.get(&id).map(|it| it.name.as_bytes());
            session
                .reply()
                .bulk_or_null(name.filter(|it| !it.is_empty()));
        }
        (b"setname", 1) => {
            session.set_label(|it| &mut it.name, args.at(0), clients)?;
            session.reply().ok();
        }
        (b"setinfo", 2) => {
            match &*args.at(0).to_ascii_lowercase() {
                b"lib-name" => session.set_label(|it| &mut it.library, args.at(1), clients)?,
                b"lib-ver" => {
                    session.set_label(|it| &mut it.library_version, args.at(1), clients)?
                }
                _ => return Err(RedisError::Syntax),
            }
            session.reply().ok();
        }
        (b"no-evict" | b"no-touch", 1) => session.reply().ok(),
        (b"reply", 1) if is(args.at(0), "off") => session.is_reply_off = true,
        (b"reply", 1) if is(args.at(0), "skip") => session.skips_reply = true,
        (b"reply", 1) if is(args.at(0), "on") => {
            session.is_reply_off = false;
            session.output.is_muted = false;
            session.reply().ok();
        }
        (b"reply", 1) => return Err(RedisError::Syntax),
        (b"info", 0) => list(session, &[id], call.node.now, clients)?,
        (b"list", _) => {
            let ids = session.select_clients(&list_filter(args)?, clients);
            list(session, &ids, call.node.now, clients)?;
        }
        (b"kill", 0) => return Err(RedisError::Arity("client|kill")),
        (b"kill", _) => kill(session, args, clients)?,
        (b"unblock", 1 | 2) => unblock(session, args, clients)?,
        _ => return Err(unknown_subcommand(call.args)),
    }
    Ok(())
}

fn list_filter(args: Arguments<'_>) -> RedisResult<ClientFilter<'_>> {
    let mut filter = ClientFilter::default();
    match args.len() {
        0 => {}
        2 if is(args.at(0), "type") => filter.kind = Some(parse_kind(args.at(1))?),
        2.. if is(args.at(0), "id") => {
            let ids = args
                .after(1)
                .map(|it| parse_id(it, "ERR Invalid client ID"));
            filter.ids = Some(ids.collect::<RedisResult<_>>()?);
        }
        _ => return Err(RedisError::Syntax),
    }
    Ok(filter)
}

fn list(
    session: &mut RedisSession,
    ids: &[ClientId],
    now: Instant,
    clients: &mut RedisClients,
) -> RedisResult {
    let mut text = String::new();
    for id in ids {
        text.extend(clients.connections.get(id).map(|it| it.line(*id, now)));
        if text.len() > session.reply_bytes_max(clients) - 64 {
            clients.work += BYTE_WORK * text.len();
            return Err(NO_MEMORY);
        }
    }
    session.reply().bulk(text.as_bytes());
    Ok(())
}

fn kill(
    session: &mut RedisSession,
    mut args: Arguments<'_>,
    clients: &mut RedisClients,
) -> RedisResult {
    const BAD_ID: &str = "ERR client-id should be greater than 0";
    let mut filter = ClientFilter::default();
    let is_old_form = args.len() == 1;
    if is_old_form {
        filter.peer = args.next().map(parse_address);
    } else {
        filter.except = Some(session.id);
    }

    while let Some(option) = args.next() {
        let value = args.next().ok_or(RedisError::Syntax)?;
        match &*option.to_ascii_lowercase() {
            b"id" => filter.ids = Some([parse_id(value, BAD_ID)?].into()),
            b"type" => filter.kind = Some(parse_kind(value)?),
            b"addr" => filter.peer = Some(parse_address(value)),
            b"laddr" => filter.local = Some(parse_address(value)),
            b"user" if session.is_admin() && super::users::find_user(value, clients).is_none() => {
                let name = value.escape_ascii();
                return Err(RedisError::format(format_args!(
                    "ERR No such user '{name}'"
                )));
            }
            b"user" => filter.user = Some(value),
            b"skipme" if is(value, "yes") => filter.except = Some(session.id),
            b"skipme" if is(value, "no") => filter.except = None,
            _ => return Err(RedisError::Syntax),
        }
    }

    let ids = session.select_clients(&filter, clients);
    match (is_old_form, ids.len()) {
        (true, 0) => return Err(RedisError::Other("ERR No such client")),
        (true, _) => session.reply().ok(),
        (false, count) => session.reply().unsigned_integer(count),
    }

    for id in ids {
        clients.connections.remove(&id);
        if id == session.id {
            session.phase = Phase::Closing;
        } else {
            clients.signals.push((id, RedisClientEvent::Killed));
        }
    }
    Ok(())
}

fn unblock(
    session: &mut RedisSession,
    args: Arguments<'_>,
    clients: &mut RedisClients,
) -> RedisResult {
    let id = integer(args.at(0))? as ClientId;
    let is_error = is(args.at(1), "error");
    if args.len() == 2 && !is_error && !is(args.at(1), "timeout") {
        return Err(RedisError::Other(
            "ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR",
        ));
    }
    let info = clients
        .connections
        .get_mut(&id)
        .filter(|_| session.can_see(id));
    let was_blocked = info.is_some_and(|it| core::mem::take(&mut it.is_blocked));
    if was_blocked {
        clients
            .signals
            .push((id, RedisClientEvent::Unblocked { is_error }));
    }
    session.reply().boolean(was_blocked);
    Ok(())
}
