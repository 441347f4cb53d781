//! What the nodes' owners do: they write, read, and change the members.

use crate::bugs::Bug;
use crate::keys::member;
use crate::world::{Plan, SECOND, World};
use rayos_base::prng::Prng;
use rayos_base::time::Instant;
use rayos_pbft::{Change, Era, Members};

/// What all honest owners want in that era. It leaves no more liars than the members can bear.
pub fn planned(plan: &Plan, era: &Era) -> Option<Change> {
    let mut prng = Prng::new(era.domain[0].into());
    let changes = (0..8).map(|_| {
        let node = prng.below((plan.founders + plan.spares) as u64) as u8;
        match era.members.signer(node) {
            Some(_) => Change::Remove(node),
            None => Change::Admit(member(node.into())),
        }
    });
    let is_safe = |members: Members| {
        let liars = members
            .list()
            .iter()
            .filter(|it| !plan.is_honest(it.node.into()));
        liars.count() <= members.sizes().faulty
    };
    changes
        .into_iter()
        .find(|it| it.apply(&era.members).is_ok_and(is_safe))
}

impl World {
    /// A member wants something in the ledger; says what.
    pub fn append(&mut self, index: usize) -> Result<Option<Vec<u8>>, String> {
        let text = format!("{index} writes {}", self.checks.appended.len()).into_bytes();
        let now = Instant::from_nanos(self.now);
        if self
            .bft(index)
            .is_none_or(|bft| bft.append(now, &text).is_err())
        {
            return Ok(None);
        }
        self.checks.appended.insert((index as u8, text.clone()));
        self.tick(index)?;
        Ok(Some(text))
    }

    pub fn read(&mut self, index: usize) -> Result<(), String> {
        let (now, number) = (Instant::from_nanos(self.now), self.now);
        if self.nodes[index].read.is_none()
            && self
                .bft(index)
                .is_some_and(|bft| bft.read(now, number).is_ok())
        {
            self.nodes[index].read = Some((number, self.checks.entries));
        }
        self.tick(index)
    }

    /// A read shows every entry that had a certificate anywhere when it began.
    pub fn judge_read(&mut self, index: usize) -> Result<(), String> {
        let asks = self.plan.bug != Some(Bug::ReadsAskNobody);
        let (Some((number, least)), Some(bft)) = (self.nodes[index].read, self.bft(index)) else {
            return Ok(());
        };
        if asks && !bft.is_read(number) {
            return Ok(());
        }
        bft.end_read(number);
        let entries = bft.view().entries;
        self.nodes[index].read = None;
        match entries >= least {
            true => Ok(()),
            false => Err(format!(
                "node {index} has read {entries} of {least} entries"
            )),
        }
    }

    /// The honest agree to what is planned, and the liars want to be rid of one of them.
    pub fn consent(&mut self) -> Result<(), String> {
        let (now, plan) = (Instant::from_nanos(self.now), self.plan.clone());
        for index in 0..self.nodes.len() {
            let Some(bft) = self.bft(index) else {
                continue;
            };
            let era = bft.lineage().present();
            let mut nodes = era.members.list().iter().map(|it| it.node);
            let change = match plan.is_honest(index) {
                true => planned(&plan, era),
                false => nodes
                    .find(|it| plan.is_honest((*it).into()))
                    .map(Change::Remove),
            };
            if bft.consent(now, change).is_ok() {
                self.tick(index)?;
            }
        }
        Ok(())
    }

    /// No more faults, except that the liars go on. Then each honest member must be served, though nobody else writes
    /// any more, and all of them must have the same ledger.
    pub fn heal(&mut self, patience: u64) -> Result<(), String> {
        self.end_faults();
        let mut texts = vec![None; self.nodes.len()];
        let end = self.now + patience;
        while self.now < end {
            self.run_until(self.now + SECOND)?;
            let (era, entries) = (self.checks.lineage.present().clone(), self.checks.entries);
            let mut is_served = true;
            for index in era.members.list().iter().map(|it| usize::from(it.node)) {
                if !self.plan.is_honest(index) {
                    continue;
                }
                let is_there = self.bft(index).is_some_and(|bft| {
                    bft.state().era == era.number() && bft.view().entries == entries
                });
                if texts[index].is_none() && is_there {
                    texts[index] = self.append(index)?;
                    self.read(index)?;
                }
                let is_found = texts[index]
                    .as_ref()
                    .is_some_and(|it| self.checks.is_found(it));
                is_served &= is_there && is_found && self.nodes[index].read.is_none();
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
                let (era, view) = (bft.state().era, bft.view());
                let slots: Vec<_> = bft.open_slots().collect();
                text += &format!("\n{index} in era {era}: {view:?} {slots:?} {read:?}");
            }
        }
        text
    }
}
