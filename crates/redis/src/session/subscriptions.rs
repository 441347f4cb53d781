//! `SUBSCRIBE`, `PUBLISH` and what comes of them.

use super::{Phase, Session};
use crate::arguments::Arguments;
use crate::budget::Budget;
use crate::clients::{Clients, Event, Subscribers};
use crate::commands::{Command, talk};
use crate::glob;
use crate::refusal::Refusal;
use crate::resp::Reply;
use crate::{STORE_OUTPUT_BYTES_MAX, STORE_SUBSCRIPTIONS_MAX};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

pub const ROWS: &[Command] = &[
    talk("subscribe", -2, |session, words, _, clients| {
        subscribe(session, words, clients, false)
    }),
    talk("psubscribe", -2, |session, words, _, clients| {
        subscribe(session, words, clients, true)
    }),
    talk("unsubscribe", -1, |session, words, _, clients| {
        unsubscribe(session, words, clients, false)
    }),
    talk("punsubscribe", -1, |session, words, _, clients| {
        unsubscribe(session, words, clients, true)
    }),
    talk("pubsub", -2, |session, words, _, clients| {
        session.long_reply(clients, |reply, clients, budget| {
            pubsub(words, reply, clients, budget)
        });
        Ok(())
    })
    .note("counts the clients of this node"),
];

/// Commands that a subscriber may use in RESP2.
pub fn is_allowed(command: &Command) -> bool {
    [
        "subscribe",
        "psubscribe",
        "unsubscribe",
        "punsubscribe",
        "ping",
        "quit",
        "reset",
    ]
    .contains(&command.name)
}

#[derive(Default)]
pub struct Subscriptions {
    channels: BTreeSet<Box<[u8]>>,
    patterns: BTreeSet<Box<[u8]>>,
    pub bytes: usize,
}

const TOO_MANY: Refusal = Refusal::Other("ERR too many subscriptions");

/// The memory of a subscription, in the session and in `Clients`.
const fn subscription_bytes(name: &[u8]) -> usize {
    288 + 2 * name.len()
}

impl Subscriptions {
    pub fn len(&self) -> usize {
        self.channels.len() + self.patterns.len()
    }

    pub fn is_empty(&self) -> bool {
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

const fn subscribers(clients: &mut Clients, are_patterns: bool) -> &mut Subscribers {
    if are_patterns {
        &mut clients.patterns
    } else {
        &mut clients.channels
    }
}

impl Session {
    /// What `Clients::deliver` has for this client; call `step` afterwards.
    pub fn on_event(&mut self, event: Event<'_>) {
        // `deliver` has added them to the memory of all clients.
        self.accounted += event.bytes();
        match event {
            _ if self.is_closing() => {}
            Event::Ready => {
                if let Phase::Waiting { is_woken, .. } = &mut self.phase {
                    *is_woken = true;
                }
            }
            Event::Message {
                pattern,
                channel,
                payload,
            } if self.output.len() <= STORE_OUTPUT_BYTES_MAX => {
                self.write_message(pattern, channel, payload)
            }
            Event::Message { .. } | Event::Overflow => {
                self.output.clear();
                self.phase = Phase::Closing;
            }
        }
    }

    fn write_message(&mut self, pattern: Option<&[u8]>, channel: &[u8], payload: &[u8]) {
        let mut reply = self.reply();
        match pattern {
            None => {
                reply.push(3);
                reply.bulk(b"message");
            }
            Some(pattern) => {
                reply.push(4);
                reply.bulk(b"pmessage");
                reply.bulk(pattern);
            }
        }
        reply.bulk(channel);
        reply.bulk(payload);
    }

    pub(super) fn unsubscribe_all(&mut self, clients: &mut Clients) {
        self.subscriptions.bytes = 0;
        for are_patterns in [false, true] {
            for name in core::mem::take(self.subscriptions.of(are_patterns)) {
                subscribers(clients, are_patterns).remove(&name, self.id);
            }
        }
    }

    fn confirm(&mut self, kind: &str, name: Option<&[u8]>) {
        let count = self.subscriptions.len();
        let mut reply = self.reply();
        reply.push(3);
        reply.bulk(kind.as_bytes());
        reply.bulk_or_null(name);
        reply.count(count);
    }
}

fn subscribe(
    session: &mut Session,
    words: Arguments<'_>,
    clients: &mut Clients,
    are_patterns: bool,
) -> Result<(), Refusal> {
    if session.subscriptions.len() + words.len() > 1 + STORE_SUBSCRIPTIONS_MAX {
        return Err(TOO_MANY);
    }
    words.after(1).try_for_each(glob::check)?;
    session.check_retain(words.after(1).map(subscription_bytes).sum(), clients)?;
    for name in words.after(1) {
        if session.subscriptions.of(are_patterns).insert(name.into()) {
            session.subscriptions.bytes += subscription_bytes(name);
        }
        subscribers(clients, are_patterns).add(name, session.id);
        session.confirm(
            if are_patterns {
                "psubscribe"
            } else {
                "subscribe"
            },
            Some(name),
        );
    }
    Ok(())
}

fn unsubscribe(
    session: &mut Session,
    words: Arguments<'_>,
    clients: &mut Clients,
    are_patterns: bool,
) -> Result<(), Refusal> {
    if words.len() > 1 + STORE_SUBSCRIPTIONS_MAX {
        return Err(TOO_MANY);
    }
    let kind = if are_patterns {
        "punsubscribe"
    } else {
        "unsubscribe"
    };
    let names: Vec<Box<[u8]>> = match words.len() {
        1 => session
            .subscriptions
            .of(are_patterns)
            .iter()
            .cloned()
            .collect(),
        _ => words.after(1).map(Box::from).collect(),
    };
    for name in &names {
        if session.subscriptions.of(are_patterns).remove(name) {
            session.subscriptions.bytes -= subscription_bytes(name);
        }
        subscribers(clients, are_patterns).remove(name, session.id);
        session.confirm(kind, Some(name));
    }
    if names.is_empty() {
        session.confirm(kind, None);
    }
    Ok(())
}

fn pubsub(
    words: Arguments<'_>,
    reply: &mut Reply<'_>,
    clients: &Clients,
    budget: &Budget,
) -> Result<(), Refusal> {
    match words.at(1).to_ascii_lowercase().as_slice() {
        b"channels" => {
            let pattern = words.after(2).next().unwrap_or(b"*");
            let names = glob::filter(pattern, clients.channels.names(), budget)?;
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }
        b"numsub" => {
            reply.array(2 * (words.len() - 2));
            for name in words.after(2) {
                reply.bulk(name);
                reply.count(clients.channels.count(name));
            }
        }
        b"numpat" => reply.count(clients.patterns.names().len()),
        _ => {
            return Err(Refusal::Other(
                "ERR unknown subcommand. Try PUBSUB CHANNELS.",
            ));
        }
    }
    Ok(())
}
