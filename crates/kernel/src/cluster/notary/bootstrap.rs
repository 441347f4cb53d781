//! Ledger bootstrap: the founders exchange their public keys.
//!
//! The setting `founders=` gives the number of founders. Once that many nodes have met, each derives the member list.
//! The ledger starts when all of them announce the same list.
//!
//! Keys are trusted on first use. The ledger's name is derived from them, so comparing names later reveals a man in the
//! middle. A node that joins later is given the name and uses it to find the founders.

use alloc::vec::Vec;
use rayos_base::codec::{DecodeError, WireReader, WireWriter};
use rayos_base::digest::Digest;
use rayos_base::sorted::SortedMap;
use rayos_base::time::{Duration, Instant};
use rayos_pbft::{BFT_MEMBERS_MAX, LEDGER_NAME_BYTES, LedgerMember, LedgerMembers, PublicKey};

/// The version byte that distinguishes bootstrap messages from consensus messages.
const VERSION: u8 = 2;
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(250);
/// The announcement interval once the other nodes have bootstrapped a ledger without this node.
const SLOW_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);
/// A node that is silent for this long is forgotten.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);

/// A node's key, and the ledger that it proposes or belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyAnnouncement {
    pub key: PublicKey,
    pub ledger: Option<Digest>,
    /// The founders, if the ledger already exists. This is set only in a reply to an announcement, and such a reply is
    /// never answered.
    pub founders: Option<LedgerMembers>,
}

impl KeyAnnouncement {
    pub fn is_announcement(message: &[u8]) -> bool {
        message.first() == Some(&VERSION)
    }

    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut out = WireWriter::new(&mut bytes, VERSION);
        out.bytes(&self.key).u8(self.ledger.is_some().into());
        if let Some(ledger) = &self.ledger {
            out.bytes(ledger);
        }
        if let Some(founders) = &self.founders {
            founders.emit(&mut out);
        }
        bytes
    }

    pub fn parse(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = WireReader::new(bytes, VERSION)?;
        let key = reader.array()?;
        let has_ledger = reader.flag()?;
        let ledger = has_ledger.then(|| reader.array());
        let founders = (!reader.is_empty()).then(|| LedgerMembers::parse(&mut reader));
        reader.expect_end()?;
        Ok(Self {
            key,
            ledger: ledger.transpose()?,
            founders: founders.transpose()?,
        })
    }
}

pub struct LedgerBootstrap {
    own: LedgerMember,
    founders: Option<u8>,
    known: SortedMap<u8, (KeyAnnouncement, Instant)>,
    /// Name of the existing ledger to join.
    wanted: Option<[u8; LEDGER_NAME_BYTES]>,
    due: Instant,
}

impl LedgerBootstrap {
    pub const fn new(own: LedgerMember, founders: Option<u8>) -> Self {
        Self {
            own,
            founders,
            known: SortedMap::new(),
            wanted: None,
            due: Instant::ZERO,
        }
    }

    pub fn on_announcement(&mut self, now: Instant, node: u8, introduction: KeyAnnouncement) {
        if self.known.len() < BFT_MEMBERS_MAX || self.known.contains_key(&node) {
            self.known.insert(node, (introduction, now));
        }
    }

    /// Looks for the named ledger instead of bootstrapping one.
    pub const fn join(&mut self, name: Option<[u8; LEDGER_NAME_BYTES]>) {
        self.wanted = name;
        self.due = Instant::ZERO;
    }

    fn existing_ledgers(&self) -> impl Iterator<Item = &LedgerMembers> {
        self.known
            .values()
            .filter_map(|(announcement, _)| announcement.founders.as_ref())
    }

    /// The founders of a ledger that was bootstrapped without this node.
    pub fn foreign_founders(&self) -> Option<&LedgerMembers> {
        self.existing_ledgers()
            .find(|it| !it.list().contains(&self.own))
    }

    pub fn known_node_count(&self) -> usize {
        self.known.len() + 1
    }

    /// The member list, if exactly the expected number of founders is present.
    fn members(&self) -> Option<LedgerMembers> {
        let others = self
            .known
            .iter()
            .map(|(node, (introduction, _))| LedgerMember {
                node: *node,
                key: introduction.key,
            });
        let all: Vec<_> = others.chain([self.own]).collect();
        let is_complete = self.founders.map(usize::from) == Some(all.len());
        if !is_complete {
            return None;
        }
        LedgerMembers::new(all).ok()
    }

    /// Returns the member list once all founders have announced the same one.
    pub fn agreed_members(&self) -> Option<LedgerMembers> {
        if let Some(name) = &self.wanted {
            return self
                .existing_ledgers()
                .find(|it| it.digest().starts_with(name))
                .cloned();
        }
        let members = self.members()?;
        let mut others = self.known.values();
        let is_same = others.all(|(it, _)| it.ledger.as_ref() == Some(members.digest()));
        is_same.then_some(members)
    }

    /// Forgets silent peers, and returns the announcement to broadcast if one is due.
    pub fn step(&mut self, now: Instant) -> Option<KeyAnnouncement> {
        self.known
            .retain(|_, (_, seen_at)| now.since(*seen_at) < PEER_TIMEOUT);
        if now < self.next_deadline() {
            return None;
        }
        let interval = if self.foreign_founders().is_some() {
            SLOW_ANNOUNCE_INTERVAL
        } else {
            ANNOUNCE_INTERVAL
        };
        self.due = now + interval;
        Some(KeyAnnouncement {
            key: self.own.key,
            ledger: self.members().map(|members| *members.digest()),
            founders: None,
        })
    }

    pub fn next_deadline(&self) -> Instant {
        match (self.founders, self.wanted) {
            (None, None) => Instant::FAR_FUTURE,
            _ => self.due,
        }
    }
}
