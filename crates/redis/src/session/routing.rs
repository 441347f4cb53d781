//! Commands that the first shard cannot answer alone go to the router.

use super::{Kind, Node, Phase, Session};
use crate::arguments::Arguments;
use crate::clients::Clients;
use crate::commands::{Command, talk};
use crate::entry::Entry;
use crate::refusal::Refusal;
use crate::sharding::{Replies, is_for_first};
use crate::state::Executed;
use alloc::vec::Vec;

pub const ROWS: &[Command] = &[
    talk("cluster", -2, route)
        .note("`SLOTS`, `SHARDS`, `NODES`, `INFO`, `MYID`, `KEYSLOT`; see [shards.md](shards.md)"),
    talk("readonly", 1, accept).note("has no effect: leaders answer all reads"),
    talk("readwrite", 1, accept),
    talk("dtxn", -2, route).note("see [transactions.md](transactions.md)"),
];

/// A batch for the router.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Routed {
    pub kind: Kind,
    pub entry: Vec<u8>,
    /// It came over the network, not from the kernel or its shell.
    pub is_remote: bool,
    pub reply_bytes_max: usize,
}

/// What the router has made of it.
pub enum Served {
    /// To as many of the first commands as there are replies.
    Replies(Vec<u8>),
    /// Of the keys that `WATCH` names.
    Versions(Vec<u64>),
}

fn route(
    session: &mut Session,
    words: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    session.begin(Kind::Router, words);
    session.phase = Phase::Busy { is_told: false };
    Ok(())
}

fn accept(
    session: &mut Session,
    _: Arguments<'_>,
    _: &Node<'_>,
    _: &mut Clients,
) -> Result<(), Refusal> {
    session.reply().ok();
    Ok(())
}

impl Session {
    /// Takes the batch if it is the router's. Call it before `need`, and answer with `on_served` or `fail`.
    pub fn route(&mut self, node: &Node<'_>, clients: &Clients) -> Option<Routed> {
        let batch = self.batch.as_ref().filter(|_| self.has_need())?;
        let is_elsewhere = || Entry::parse(batch.draft.bytes()).is_ok_and(|it| !is_for_first(&it));
        if batch.kind != Kind::Router && !(node.state.is_split() && is_elsewhere()) {
            return None;
        }
        self.phase = Phase::Busy { is_told: true };
        Some(Routed {
            kind: batch.kind,
            entry: batch.draft.bytes().into(),
            is_remote: self.peer.is_some(),
            reply_bytes_max: Self::reply_bytes_max(clients),
        })
    }

    pub fn on_served(&mut self, served: Served, node: &Node<'_>, clients: &mut Clients) {
        match served {
            Served::Versions(versions) => {
                let mut versions = versions.into_iter();
                self.watch(|_| versions.next().unwrap_or_default());
                self.end_batch();
            }
            Served::Replies(replies) => {
                let mut executed = Executed::default();
                let mut out = self
                    .reply()
                    .with_buffer_limit(clients.write_reply_bytes_max());
                for reply in Replies(&replies) {
                    out.forward(reply);
                    executed.commands += 1;
                    executed.refused += usize::from(reply.starts_with(b"-"));
                }
                self.on_replied(executed, node, clients);
            }
        }
    }

    /// The first shard has refused the batch, because keys have moved or are locked: it begins again.
    pub(super) fn repeat(&mut self) {
        if let Some(batch) = &mut self.batch {
            batch.draft.rewind();
            self.resume();
        }
    }
}
