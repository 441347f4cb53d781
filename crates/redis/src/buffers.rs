//! The memory that a node's clients hold, and each account's share of it.
//!
//! Users without limits have no account: they may use all that is free.

use crate::acl::StoreUser;
use alloc::collections::BTreeMap;
use rayos_base::digest::sha256;
use rayos_base::share::ShareUsage;

/// What an account may hold however much the others do, so that it can log in and send short commands.
const ACCOUNT_BYTES_MIN: usize = 64 << 10;

/// A reader, or all writers with the same `StoreUser::account`, such as a user and their services.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BufferAccount([u8; 8]);

impl BufferAccount {
    pub fn of(user: Option<&StoreUser>) -> Option<Self> {
        let user = user.filter(|user| !user.is_admin())?;
        let name = if user.can_write {
            &user.account
        } else {
            &user.name
        };
        let digest = sha256(&[&[user.can_write.into()], name.as_bytes()]);
        digest.first_chunk().copied().map(Self)
    }
}

pub struct ClientBuffers {
    pub capacity_bytes: usize,
    used_bytes: usize,
    /// The accounts that hold anything, and the sum of what they hold.
    accounts: BTreeMap<BufferAccount, usize>,
    account_bytes: usize,
}

impl ClientBuffers {
    pub(crate) const fn new(capacity_bytes: usize) -> Self {
        Self {
            capacity_bytes,
            used_bytes: 0,
            accounts: BTreeMap::new(),
            account_bytes: 0,
        }
    }

    pub const fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    pub const fn free_bytes(&self) -> usize {
        self.capacity_bytes.saturating_sub(self.used_bytes)
    }

    /// Records that a connection holds `after` bytes instead of `before`.
    pub(crate) fn record(&mut self, account: Option<BufferAccount>, before: usize, after: usize) {
        if before == after {
            return;
        }
        let change = |bytes: &mut usize| *bytes = (*bytes + after).saturating_sub(before);
        change(&mut self.used_bytes);
        if let Some(account) = account {
            change(&mut self.account_bytes);
            let held = self.accounts.entry(account).or_default();
            change(held);
            if *held == 0 {
                self.accounts.remove(&account);
            }
        }
    }

    /// What an account holds, or all users without limits together.
    pub(crate) fn held_bytes(&self, account: Option<BufferAccount>) -> usize {
        match account {
            Some(account) => self.accounts.get(&account).copied().unwrap_or(0),
            None => self.used_bytes.saturating_sub(self.account_bytes),
        }
    }

    fn usage(&self, account: BufferAccount) -> ShareUsage {
        ShareUsage {
            what: "buffers",
            capacity: self.capacity_bytes as u64,
            total: self.used_bytes as u64,
            own: self.held_bytes(Some(account)) as u64,
        }
    }

    /// How much more an account may take.
    pub(crate) fn room_bytes(&self, account: Option<BufferAccount>) -> usize {
        let Some(account) = account else {
            return self.free_bytes();
        };
        let usage = self.usage(account);
        let guaranteed = ACCOUNT_BYTES_MIN.saturating_sub(usage.own as usize);
        guaranteed.max(usage.room() as usize)
    }

    pub(crate) fn is_over_share(&self, account: BufferAccount) -> bool {
        let usage = self.usage(account);
        usage.own > ACCOUNT_BYTES_MIN as u64 && usage.check().is_err()
    }
}
