//! The clusters that each user has taken since the mount.
//!
//! FAT records no owners, so older files count as those of others: they shrink every share, and the reserve holds.
//!
//! Limits: `CHAINS_MAX` for each user.

use crate::{FatError, FatGeometry};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use rayos_base::share::ShareUsage;
use rayos_base::subject::UserId;

/// The files and directories of one user that are remembered. Further ones stay charged until the next mount.
const CHAINS_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct ClusterCharges {
    accounts: Vec<Account>,
}

struct Account {
    user: UserId,
    clusters: u32,
    /// The part of `clusters` that is in each chain, by the chain's first cluster.
    chains: BTreeMap<u32, u32>,
}

impl ClusterCharges {
    fn position(&self, user: UserId) -> Option<usize> {
        self.accounts
            .iter()
            .position(|it| it.user.name() == user.name())
    }

    /// The user's part of the volume. Until the free clusters have been counted, only the user's own are known.
    pub(crate) fn usage(
        &self,
        user: UserId,
        geometry: &FatGeometry,
        free: Option<u32>,
    ) -> ShareUsage {
        let own = self
            .position(user)
            .map_or(0, |index| self.accounts[index].clusters);
        let total = free.map_or(own, |free| geometry.clusters.saturating_sub(free));
        ShareUsage {
            what: "clusters",
            capacity: geometry.clusters.into(),
            total: total.into(),
            own: own.min(total).into(),
        }
    }

    /// Charges `user` for more clusters in the chain that starts at `first`, if `usage` leaves room for them.
    pub(crate) fn charge(
        &mut self,
        user: UserId,
        usage: ShareUsage,
        first: u32,
        clusters: u32,
    ) -> Result<(), FatError> {
        if usage.plus(clusters.into()).check().is_err() {
            return Err(FatError::QuotaExceeded);
        }
        let account = match self.position(user) {
            Some(index) => &mut self.accounts[index],
            None => self.accounts.push_mut(Account {
                user,
                clusters: 0,
                chains: BTreeMap::new(),
            }),
        };
        account.clusters = account.clusters.saturating_add(clusters);
        if account.chains.len() < CHAINS_MAX || account.chains.contains_key(&first) {
            let charged = account.chains.entry(first).or_default();
            *charged = charged.saturating_add(clusters);
        }
        Ok(())
    }

    /// Refunds the chain that starts at `first` to the users who paid for it.
    pub(crate) fn refund(&mut self, first: u32) {
        for account in &mut self.accounts {
            let clusters = account.chains.remove(&first).unwrap_or(0);
            account.clusters = account.clusters.saturating_sub(clusters);
        }
        self.accounts.retain(|it| it.clusters > 0);
    }
}
