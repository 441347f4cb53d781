//! Pub/sub subscriptions, and delivery of messages to a session.

use super::{Phase, RedisSession, SessionCall, unknown_subcommand};
use crate::arguments::Arguments;
use crate::clients::{RedisClientEvent, RedisClients, Subscribers};
use crate::commands::{RedisCommand, local};
use crate::entry::WorkBudget;
use crate::error::{RedisError, RedisResult};
use crate::resp::RespWriter;
use crate::{STORE_OUTPUT_BYTES_MAX, STORE_SUBSCRIPTIONS_MAX, glob};
use SubscriptionKind::{Channel, Pattern, Shard};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    local("subscribe", -2, |it, call| subscribe(it, call, Channel)),
    local("psubscribe", -2, |it, call| subscribe(it, call, Pattern)),
    local("ssubscribe", -2, |it, call| subscribe(it, call, Shard)),
    local("unsubscribe", -1, |it, call| unsubscribe(it, call, Channel)),
    local("punsubscribe", -1, |it, call| {
        unsubscribe(it, call, Pattern)
    }),
    local("sunsubscribe", -1, |it, call| unsubscribe(it, call, Shard)),
    local("pubsub", -2, |session, call| {
        session.long_reply(call.clients, |reply, clients, budget| {
            pubsub(call.args, reply, clients, budget)
        });
        Ok(())
    })
    .note("counts the clients of this node"),
];

/// Returns whether a subscribed RESP2 client may use `command`.
pub(crate) fn is_allowed(command: &RedisCommand) -> bool {
    command.name.ends_with("subscribe") || ["ping", "quit", "reset"].contains(&command.name)
}

#[derive(Clone, Copy)]
enum SubscriptionKind {
    Channel,
    Pattern,
    Shard,
}

#[derive(Default)]
pub(crate) struct Subscriptions {
    /// Indexed by `SubscriptionKind`.
    names: [BTreeSet<Box<[u8]>>; 3],
    pub bytes: usize,
}

const TOO_MANY: RedisError = RedisError::Other("ERR too many subscriptions");

/// Memory used by a subscription, in the session and in `RedisClients`.
const fn subscription_bytes(name: &[u8]) -> usize {
    288 + 2 * name.len()
}

impl Subscriptions {
    pub(crate) fn len(&self) -> usize {
        self.names.iter().map(BTreeSet::len).sum()
    }

    pub(super) fn counts(&self) -> [u32; 3] {
        self.names.each_ref().map(|it| it.len() as u32)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    const fn of(&mut self, kind: SubscriptionKind) -> &mut BTreeSet<Box<[u8]>> {
        &mut self.names[kind as usize]
    }
}

const fn subscribers(clients: &mut RedisClients, kind: SubscriptionKind) -> &mut Subscribers {
    match kind {
        Channel => &mut clients.channels,
        Pattern => &mut clients.patterns,
        Shard => &mut clients.shard_channels,
    }
}

impl RedisSession {
    /// Handles an event from `RedisClients::deliver_events`; call `step` afterwards.
    pub fn on_event(&mut self, event: RedisClientEvent<'_>) {
        // `deliver` has already added these bytes to the clients' total.
        self.accounted += event.size_bytes();

        match event {
            _ if self.is_closing() => {}
            RedisClientEvent::Ready => {
                if let Phase::Blocked { is_woken, .. } = &mut self.phase {
                    *is_woken = true;
                }
            }
            RedisClientEvent::Message {
                pattern,
                channel,
                payload,
                is_sharded,
            } if self.output.len() <= STORE_OUTPUT_BYTES_MAX => {
                let parts: &[&[u8]] = match pattern {
                    None if is_sharded => &[b"smessage", channel, payload],
                    None => &[b"message", channel, payload],
                    Some(pattern) => &[b"pmessage", pattern, channel, payload],
                };
                let mut reply = self.push(parts.len());
                parts.iter().for_each(|part| reply.bulk(part));
            }
            RedisClientEvent::ScriptKilled => self.fail_batch(super::BatchFailure::Killed),
            RedisClientEvent::Unblocked { is_error } => self.unblock(is_error),
            RedisClientEvent::Message { .. }
            | RedisClientEvent::Killed
            | RedisClientEvent::Overflow => {
                self.output.clear();
                self.phase = Phase::Closing;
            }
        }
    }

    pub(super) fn unsubscribe_all(&mut self, clients: &mut RedisClients) {
        self.subscriptions.bytes = 0;
        for kind in [Channel, Pattern, Shard] {
            for name in core::mem::take(self.subscriptions.of(kind)) {
                subscribers(clients, kind).remove(&name, self.id);
            }
        }
    }

    /// Begins a push message, which `CLIENT REPLY` does not suppress.
    fn push(&mut self, elements: usize) -> RespWriter<'_> {
        let mut reply = RespWriter::new(self.protocol, Some(self.output.begin(false)));
        reply.push(elements);
        reply
    }

    fn acknowledge(&mut self, kind: SubscriptionKind, name: Option<&[u8]>) {
        let command = self.command;
        let sharded = self.subscriptions.of(Shard).len();
        let count = match kind {
            Shard => sharded,
            Channel | Pattern => self.subscriptions.len() - sharded,
        };
        let mut reply = self.push(3);
        reply.bulk(command.as_bytes());
        reply.bulk_or_null(name);
        reply.unsigned_integer(count);
    }
}

fn subscribe(
    session: &mut RedisSession,
    call: SessionCall<'_>,
    kind: SubscriptionKind,
) -> RedisResult {
    if session.subscriptions.len() + call.args.len() > 1 + STORE_SUBSCRIPTIONS_MAX {
        return Err(TOO_MANY);
    }
    call.args.after(1).try_for_each(glob::check_length)?;
    let bytes = call.args.after(1).map(subscription_bytes).sum();
    session.check_retain(bytes, call.clients)?;
    for name in call.args.after(1) {
        if session.subscriptions.of(kind).insert(name.into()) {
            session.subscriptions.bytes += subscription_bytes(name);
        }
        subscribers(call.clients, kind).add(name, session.id);
        session.acknowledge(kind, Some(name));
    }
    Ok(())
}

fn unsubscribe(
    session: &mut RedisSession,
    call: SessionCall<'_>,
    kind: SubscriptionKind,
) -> RedisResult {
    if call.args.len() > 1 + STORE_SUBSCRIPTIONS_MAX {
        return Err(TOO_MANY);
    }
    let names: Vec<Box<[u8]>> = match call.args.len() {
        1 => session.subscriptions.of(kind).iter().cloned().collect(),
        _ => call.args.after(1).map(Box::from).collect(),
    };
    for name in &names {
        if session.subscriptions.of(kind).remove(name) {
            session.subscriptions.bytes -= subscription_bytes(name);
        }
        subscribers(call.clients, kind).remove(name, session.id);
        session.acknowledge(kind, Some(name));
    }
    if names.is_empty() {
        session.acknowledge(kind, None);
    }
    Ok(())
}

fn pubsub(
    args: Arguments<'_>,
    reply: &mut RespWriter<'_>,
    clients: &RedisClients,
    budget: &WorkBudget,
) -> RedisResult {
    let action = args.at(1).to_ascii_lowercase();
    let channels = if action.starts_with(b"shard") {
        &clients.shard_channels
    } else {
        &clients.channels
    };

    match &*action {
        b"channels" | b"shardchannels" => {
            let pattern = args.after(2).next().unwrap_or(b"*");
            let names = glob::filter(pattern, channels.topic_names(), budget)?;
            reply.begin_array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }
        b"numsub" | b"shardnumsub" => {
            reply.begin_array(2 * (args.len() - 2));
            for name in args.after(2) {
                reply.bulk(name);
                reply.unsigned_integer(channels.count(name));
            }
        }
        b"numpat" => reply.unsigned_integer(clients.patterns.topic_names().len()),
        _ => return Err(unknown_subcommand(args)),
    }
    Ok(())
}
