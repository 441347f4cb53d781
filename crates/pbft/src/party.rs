//! A node among others: who has sent a message, and in which era.
//!
//! The transport's word is not enough, because all owners know the cluster key. So each message has a MAC with a key of
//! its two members. Nodes in different eras have no such key; the earlier one is sent what proves itself.

use crate::checking::are_valid;
use crate::credit::{Charge, Credit};
use crate::envelope::Envelope;
use crate::liar::{Liar, Lies};
use crate::machine::{Bft, Start};
use crate::message::Message;
use crate::recovery::Recovery;
use crate::statement::{Signer, Tag};
use crate::{BFT_REPLIES_MAX, EraNumber, Sequence};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use rayos_base::codec::Unreadable;
use rayos_base::time::{Duration, Instant};
use rayos_wal::Durable;

/// Members say every second how far they are.
const SILENCE: Duration = Duration::from_secs(3);

pub struct Party {
    pub bft: Bft,
    liar: Option<Liar>,
    /// When each node's last message with a right MAC came.
    heard: BTreeMap<u8, Instant>,
    /// Of nodes in other eras, by their numbers.
    credits: BTreeMap<u8, Credit>,
    /// Who has brought this node further in a past era, and is asked for the next one.
    guide: Option<u8>,
    ready: VecDeque<(u8, Vec<u8>)>,
}

impl Party {
    /// `recovery` has learnt all records of the log on the disk.
    pub fn new(recovery: Recovery, start: Start, now: Instant) -> Result<Self, Unreadable> {
        Ok(Self {
            bft: Bft::resume(recovery.finish(&start)?, start, now),
            liar: None,
            heard: BTreeMap::new(),
            credits: BTreeMap::new(),
            guide: None,
            ready: VecDeque::new(),
        })
    }

    /// Has a member lie from now on, or tell the truth again.
    pub fn lie(&mut self, lies: Option<Lies>) {
        let lies = lies.filter(|_| self.bft.me != Signer::OUTSIDER);
        self.liar = lies.map(|lies| Liar::new(&self.bft, lies));
    }

    pub const fn is_lying(&self) -> bool {
        self.liar.is_some()
    }

    /// Is that member this node, or was it heard just now?
    pub fn is_present(&self, now: Instant, node: u8) -> bool {
        let heard = self.heard.get(&node);
        node == self.bft.start.own.node || heard.is_some_and(|at| now.since(*at) < SILENCE)
    }

    /// Takes what the transport says is from that node.
    pub fn receive(&mut self, now: Instant, from: u8, bytes: &[u8]) -> Result<(), Unreadable> {
        self.bft.now = now;
        let opened = self.open(from, bytes);
        opened.inspect_err(|_| self.bft.counters.unreadable += 1)
    }

    fn open(&mut self, from: u8, bytes: &[u8]) -> Result<(), Unreadable> {
        let own = self.bft.state.era;
        match Envelope::parse(bytes)? {
            Envelope::Sealed(era, tag, it) if era == own => self.on_sealed(from, &tag, it)?,
            Envelope::Past(era, it) if era == own => self.on_past(from, &Message::parse(it)?),
            Envelope::Position(era, certified) if era < own => self.help(from, era, certified),
            Envelope::Sealed(era, ..) | Envelope::Position(era, _) if era != own => {
                self.tell_position(from);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_sealed(&mut self, node: u8, tag: &Tag, bytes: &[u8]) -> Result<(), Unreadable> {
        let bft = &mut self.bft;
        let from = bft.lineage.present().members.signer(node);
        let Some(from) = from.filter(|from| *from != bft.me && bft.is_active()) else {
            return Ok(());
        };
        // As one number, so that the time does not tell how much of it is right.
        let expected = u128::from_le_bytes(bft.keys.tag(from, bft.me, bytes));
        if u128::from_le_bytes(*tag) != expected {
            bft.counters.forged += 1;
            return Ok(());
        }
        self.heard.insert(node, bft.now);
        if let Some(liar) = &mut self.liar {
            liar.hear(bytes);
        }
        bft.hear_or_hold(from, Message::parse(bytes)?, Vec::new());
        Ok(())
    }

    fn on_past(&mut self, from: u8, message: &Message) {
        let is_history = matches!(message, Message::Decided(..) | Message::Checkpoint(_));
        if !is_history || self.bft.trouble.is_some() {
            return;
        }
        let claims = self.bft.hear_with(Signer::OUTSIDER, message, Vec::new());
        let charge = Charge::Signatures(claims.len());
        if claims.is_empty() || !self.pay(from, charge) {
            return;
        }
        if !are_valid(&claims, &*self.bft.keys) {
            self.bft.counters.forged += 1;
            return;
        }
        self.credits.entry(from).or_default().give_back(charge);
        self.bft.hear_with(Signer::OUTSIDER, message, claims);
        self.guide = Some(from);
        self.tell_position(from);
    }

    fn help(&mut self, node: u8, era: EraNumber, certified: Sequence) {
        if self.pay(node, Charge::Question)
            && let Some(message) = self.bft.history(era, certified)
        {
            let past = Envelope::Past(era, &message.bytes()).bytes();
            self.ready.push_back((node, past));
        }
    }

    fn tell_position(&mut self, node: u8) {
        if self.pay(node, Charge::Question) {
            let position = Envelope::Position(self.bft.state.era, self.bft.ledger.sequence());
            self.ready.push_back((node, position.bytes()));
        }
    }

    fn pay(&mut self, node: u8, charge: Charge) -> bool {
        let credit = self.credits.entry(node).or_default();
        let has_paid = self.ready.len() < BFT_REPLIES_MAX && credit.pay(self.bft.now, charge);
        self.bft.counters.ignored += u64::from(!has_paid);
        has_paid
    }

    /// Does what is due, and what waited for the disk.
    pub fn step(&mut self, now: Instant, durable: Durable) {
        self.bft.step(now, durable);
        while let Some((to, bytes)) = self.bft.outbox.next(self.bft.me, self.bft.sizes.members) {
            match &mut self.liar {
                Some(liar) => liar.tell(to, bytes).iter().for_each(|it| self.seal(to, it)),
                None => self.seal(to, &bytes),
            }
        }
        if self.bft.maybe_begin_era() {
            let liar = self.liar.take();
            self.lie(liar.map(|liar| liar.lies));
            if let Some(guide) = self.guide.take() {
                self.tell_position(guide);
            }
        }
    }

    fn seal(&mut self, to: Signer, message: &[u8]) {
        let era = self.bft.lineage.present();
        let tag = self.bft.keys.tag(self.bft.me, to, message);
        let sealed = Envelope::Sealed(era.number(), tag, message).bytes();
        self.ready.extend(era.members.node(to).zip(Some(sealed)));
    }

    /// The next message to send, and to which node. What does not arrive is asked for again.
    pub fn next_message(&mut self) -> Option<(u8, Vec<u8>)> {
        self.ready.pop_front()
    }
}
