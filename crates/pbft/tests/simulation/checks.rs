//! Invariants of the honest members, whatever the others do.

use crate::keys::FakeKeyring;
use crate::owners::planned_change;
use crate::world::Plan;
use rayos_pbft::{Bft, DecidedBatch, EntryCertificate, EpochChain, Keyring, LedgerState};
use std::collections::{BTreeMap, BTreeSet};

pub struct Checks {
    /// The state after each batch of each epoch, as seen by the first member to execute it.
    states: BTreeMap<(u8, u64), LedgerState>,
    /// Entries that nodes have submitted.
    pub appended: BTreeSet<(u8, Vec<u8>)>,
    /// The batch in which each entry was found.
    found: BTreeMap<Vec<u8>, u64>,
    /// All epochs known to any honest node.
    pub lineage: EpochChain,
    pub entries: u64,
}

impl Checks {
    pub const fn new(lineage: EpochChain) -> Self {
        Self {
            states: BTreeMap::new(),
            appended: BTreeSet::new(),
            found: BTreeMap::new(),
            lineage,
            entries: 0,
        }
    }

    /// Checks that all members execute the same batches, none halts, and membership changes only as planned.
    pub fn on_step(&mut self, plan: &Plan, bft: &mut Bft) -> Result<(), String> {
        let view = bft.status();
        if let Some(error) = view.error {
            return Err(format!("member {} stopped: {error}", view.me.0));
        }
        self.on_state(bft.state())?;
        self.entries = self.entries.max(view.entries);
        while let Some(last) = bft.epochs().handovers().get(self.lineage.handovers().len()) {
            let is_planned =
                last.state.agreed_change == planned_change(plan, self.lineage.current());
            self.lineage.push(last.clone());
            if !is_planned || !self.lineage.is_valid(&FakeKeyring::default()) {
                return Err(format!(
                    "the honest never agreed to {:?}",
                    last.state.agreed_change
                ));
            }
        }
        while let Some(decided) = bft.next_decided() {
            self.on_decided(plan, &decided)?;
        }
        Ok(())
    }

    fn on_state(&mut self, state: &LedgerState) -> Result<(), String> {
        let known = self.states.entry((state.epoch, state.sequence));
        if known.or_insert_with(|| state.clone()) == state {
            Ok(())
        } else {
            Err(format!("two states behind batch {}", state.sequence))
        }
    }

    /// Checks that entries are authentic, unique and proved by certificates.
    fn on_decided(&mut self, plan: &Plan, decided: &DecidedBatch) -> Result<(), String> {
        self.on_state(&decided.checkpoint.state)?;

        let sequence = decided.checkpoint.state.sequence;
        let epoch = self.lineage.epoch(decided.before.epoch);
        let mut before = decided.before.clone();
        let mut entry = None;
        for request in decided.batch.requests() {
            if !before.apply_request(request) {
                continue;
            }
            entry = Some((request.author, request.number));
            let node = epoch
                .members
                .node_of(request.author)
                .ok_or("a stranger's entry")?;

            if !plan.is_honest(node.into()) || request.text.starts_with(b"members") {
                continue;
            }
            if !self.appended.contains(&(node, request.text.to_vec())) {
                return Err(format!("node {node} never wrote that"));
            }
            let found = self.found.entry(request.text.to_vec()).or_insert(sequence);
            if *found != sequence {
                return Err(format!("one entry in batches {found} and {sequence}"));
            }
        }

        let Some((author, number)) = entry else {
            return Ok(());
        };
        let certificate = EntryCertificate::for_entry(decided, author, number);
        let certificate = certificate.ok_or("an entry without a certificate")?;
        let sizes = (plan.settings.sizes)(epoch.members.list().len());
        (certificate.verify(&*FakeKeyring::default().keys(epoch), &sizes))
            .map_err(|why| format!("the certificate of batch {sequence}: {why}"))
    }

    pub fn is_found(&self, text: &[u8]) -> bool {
        self.found.contains_key(text)
    }
}
