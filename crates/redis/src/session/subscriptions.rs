//! Pub/sub subscriptions, and delivery of messages to a session.

use super::{Phase, RedisSession, SessionCall};
use crate::arguments::Arguments;
use crate::clients::{RedisClientEvent, RedisClients, Subscribers};
use crate::commands::{RedisCommand, local};
use crate::entry::WorkBudget;
use crate::error::{RedisError, RedisResult};
use crate::resp::RespWriter;
use crate::{STORE_OUTPUT_BYTES_MAX, STORE_SUBSCRIPTIONS_MAX, glob};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

pub(crate) const COMMANDS: &[RedisCommand] = &[
    local("subscribe", -2, |session, call| {
        subscribe(session, call, false)
    }),
    local("psubscribe", -2, |session, call| {
        subscribe(session, call, true)
    }),
    local("unsubscribe", -1, |session, call| {
        unsubscribe(session, call, false)
    }),
    local("punsubscribe", -1, |session, call| {
        unsubscribe(session, call, true)
    }),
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

#[derive(Default)]
pub(crate) struct Subscriptions {
    channels: BTreeSet<Box<[u8]>>,
    patterns: BTreeSet<Box<[u8]>>,
    pub bytes: usize,
}

const TOO_MANY: RedisError = RedisError::Other("ERR too many subscriptions");

/// Memory used by a subscription, in the session and in `RedisClients`.
const fn subscription_bytes(name: &[u8]) -> usize {
    288 + 2 * name.len()
}

impl Subscriptions {
    pub(crate) fn len(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    const fn of(&mut self, are_patterns: bool) -> &mut BTreeSet<Box<[u8]>> {
        if are_patterns {
            &mut self.patterns
        } else {
            &mut self.channels
        }
    }
}

const fn subscribers(clients: &mut RedisClients, are_patterns: bool) -> &mut Subscribers {
    if are_patterns {
        &mut clients.patterns
    } else {
        &mut clients.channels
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
            } if self.output.len() <= STORE_OUTPUT_BYTES_MAX => {
                let parts: &[&[u8]] = match pattern {
                    None => &[b"message", channel, payload],
                    Some(pattern) => &[b"pmessage", pattern, channel, payload],
                };
                let mut reply = self.reply();
                reply.push(parts.len());
                parts.iter().for_each(|part| reply.bulk(part));
            }
            RedisClientEvent::Message { .. } | RedisClientEvent::Overflow => {
                self.output.clear();
                self.phase = Phase::Closing;
            }
        }
    }

    pub(super) fn unsubscribe_all(&mut self, clients: &mut RedisClients) {
        self.subscriptions.bytes = 0;
        for are_patterns in [false, true] {
            for name in core::mem::take(self.subscriptions.of(are_patterns)) {
                subscribers(clients, are_patterns).remove(&name, self.id);
            }
        }
    }

    fn acknowledge(&mut self, name: Option<&[u8]>) {
        let (kind, count) = (self.command, self.subscriptions.len());
        let mut reply = self.reply();
        reply.push(3);
        reply.bulk(kind.as_bytes());
        reply.bulk_or_null(name);
        reply.unsigned_integer(count);
    }
}

fn subscribe(session: &mut RedisSession, call: SessionCall<'_>, are_patterns: bool) -> RedisResult {
    if session.subscriptions.len() + call.args.len() > 1 + STORE_SUBSCRIPTIONS_MAX {
        return Err(TOO_MANY);
    }
    call.args.after(1).try_for_each(glob::check_length)?;
    let bytes = call.args.after(1).map(subscription_bytes).sum();
    session.check_retain(bytes, call.clients)?;
    for name in call.args.after(1) {
        if session.subscriptions.of(are_patterns).insert(name.into()) {
            session.subscriptions.bytes += subscription_bytes(name);
        }
        subscribers(call.clients, are_patterns).add(name, session.id);
        session.acknowledge(Some(name));
    }
    Ok(())
}

fn unsubscribe(
    session: &mut RedisSession,
    call: SessionCall<'_>,
    are_patterns: bool,
) -> RedisResult {
    if call.args.len() > 1 + STORE_SUBSCRIPTIONS_MAX {
        return Err(TOO_MANY);
    }
    let names: Vec<Box<[u8]>> = match call.args.len() {
        1 => session
            .subscriptions
            .of(are_patterns)
            .iter()
            .cloned()
            .collect(),
        _ => call.args.after(1).map(Box::from).collect(),
    };
    for name in &names {
        if session.subscriptions.of(are_patterns).remove(name) {
            session.subscriptions.bytes -= subscription_bytes(name);
        }
        subscribers(call.clients, are_patterns).remove(name, session.id);
        session.acknowledge(Some(name));
    }
    if names.is_empty() {
        session.acknowledge(None);
    }
    Ok(())
}

fn pubsub(
    args: Arguments<'_>,
    reply: &mut RespWriter<'_>,
    clients: &RedisClients,
    budget: &WorkBudget,
) -> RedisResult {
    match args.at(1).to_ascii_lowercase().as_slice() {
        b"channels" => {
            let pattern = args.after(2).next().unwrap_or(b"*");
            let names = glob::filter(pattern, clients.channels.topic_names(), budget)?;
            reply.begin_array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }
        b"numsub" => {
            reply.begin_array(2 * (args.len() - 2));
            for name in args.after(2) {
                reply.bulk(name);
                reply.unsigned_integer(clients.channels.count(name));
            }
        }
        b"numpat" => reply.unsigned_integer(clients.patterns.topic_names().len()),
        _ => {
            return Err(RedisError::Other(
                "ERR unknown subcommand. Try PUBSUB CHANNELS.",
            ));
        }
    }
    Ok(())
}
