//! The workload of the nodes' owners: writes, reads and membership changes.

use crate::bugs::Bug;
use crate::keys::member;
use crate::world::{Plan, SECOND, World};
use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_pbft::{LedgerEpoch, LedgerMemberChange, LedgerMembers};

/// The change that all honest owners want in this epoch. It keeps the number of Byzantine members tolerable.
pub fn planned_change(plan: &Plan, epoch: &LedgerEpoch) -> Option<LedgerMemberChange> {
    let mut prng = Prng::new(epoch.domain[0].into());
    let changes = (0..8).map(|_| {
        let node = prng.below((plan.initial_members + plan.spares) as u64) as u8;
        match epoch.members.signer_of(node) {
            Some(_) => LedgerMemberChange::Remove(node),
            None => LedgerMemberChange::Admit(member(node.into())),
        }
    });
    let is_safe = |members: LedgerMembers| {
        let byzantine = members
            .list()
            .iter()
            .filter(|it| !plan.is_honest(it.node.into()));
        byzantine.count() <= members.sizes().faulty
    };
    changes
        .into_iter()
        .find(|it| it.apply(&epoch.members).is_ok_and(is_safe))
}

impl World {
    /// Submits an entry through a member; returns its text if accepted.
    pub fn append(&mut self, index: usize) -> Result<Option<Vec<u8>>, String> {
        let text = format!("{index} writes {}", self.checks.appended.len()).into_bytes();
        let now = Instant::from_nanos(self.now);
        if self
            .bft(index)
            .is_none_or(|bft| bft.append_entry(now, &text).is_err())
        {
            return Ok(None);
        }
        self.checks.appended.insert((index as u8, text.clone()));
        self.tick(index)?;
        Ok(Some(text))
    }

    pub fn read(&mut self, index: usize) -> Result<(), String> {
        let now = Instant::from_nanos(self.now);
        let number = self.now;
        if self.nodes[index].read.is_none()
            && self
                .bft(index)
                .is_some_and(|bft| bft.begin_read(now, number).is_ok())
        {
            self.nodes[index].read = Some((number, self.checks.entries));
        }
        self.tick(index)
    }

    /// Checks that a read sees every entry that any member had certified before the read began.
    pub fn check_read(&mut self, index: usize) -> Result<(), String> {
        let needs_quorum = self.plan.bug != Some(Bug::ReadsSkipQuorum);
        let (Some((number, min_entries)), Some(bft)) = (self.nodes[index].read, self.bft(index))
        else {
            return Ok(());
        };
        if needs_quorum && !bft.is_read_ready(number) {
            return Ok(());
        }
        bft.end_read(number);
        let entries = bft.status().entries;
        self.nodes[index].read = None;
        if entries >= min_entries {
            Ok(())
        } else {
            Err(format!(
                "node {index} has read {entries} of {min_entries} entries"
            ))
        }
    }

    /// Honest members consent to the planned change; Byzantine ones try to remove an honest member.
    pub fn consent(&mut self) -> Result<(), String> {
        let now = Instant::from_nanos(self.now);
        let plan = self.plan.clone();
        for index in 0..self.nodes.len() {
            let Some(bft) = self.bft(index) else {
                continue;
            };
            let epoch = bft.epochs().current();
            let mut nodes = epoch.members.list().iter().map(|it| it.node);
            let change = if plan.is_honest(index) {
                planned_change(&plan, epoch)
            } else {
                nodes
                    .find(|it| plan.is_honest((*it).into()))
                    .map(LedgerMemberChange::Remove)
            };
            if bft.consent_to(now, change).is_ok() {
                self.tick(index)?;
            }
        }
        Ok(())
    }

    /// Ends all faults except Byzantine behaviour. Then checks that each honest member is served even if no other
    /// member writes, and that all honest members have the same ledger.
    pub fn heal(&mut self, timeout: u64) -> Result<(), String> {
        self.end_faults();
        let mut texts = vec![None; self.nodes.len()];
        let end = self.now + timeout;
        while self.now < end {
            self.run_until(self.now + SECOND)?;

            let epoch = self.checks.lineage.current().clone();
            let entries = self.checks.entries;
            let mut is_served = true;
            for index in epoch.members.list().iter().map(|it| usize::from(it.node)) {
                if !self.plan.is_honest(index) {
                    continue;
                }
                let is_caught_up = self.bft(index).is_some_and(|bft| {
                    bft.state().epoch == epoch.number() && bft.status().entries == entries
                });
                if texts[index].is_none() && is_caught_up {
                    texts[index] = self.append(index)?;
                    self.read(index)?;
                }

                let is_found = texts[index]
                    .as_ref()
                    .is_some_and(|it| self.checks.is_found(it));
                is_served &= is_caught_up && is_found && self.nodes[index].read.is_none();
            }

            if is_served {
                return Ok(());
            }
        }
        Err(format!("no progress: {}", self.describe()))
    }

    fn describe(&mut self) -> String {
        let mut text = format!("{:?}", self.plan);
        for index in 0..self.nodes.len() {
            let read = self.nodes[index].read;
            if let Some(bft) = self.bft(index) {
                let epoch = bft.state().epoch;
                let view = bft.status();
                let slots: Vec<_> = bft.open_slots().collect();
                text += &format!("\n{index} in era {epoch}: {view:?} {slots:?} {read:?}");
            }
        }
        text
    }
}
