//! What each bucket may take of the replicated store.
//!
//! Objects and unfinished uploads each have a budget. A bucket may hold as much of a budget as is still free, so one
//! bucket gets half of it, and some is always left for the next. Each node checks its own copy of the catalog, so
//! concurrent requests can exceed a share by one record each.

use crate::catalog::CatalogTable;
use crate::error::{ObjectStoreError, ObjectStoreResult};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;

/// What the store charges for a field, besides its name and value.
const ENTRY_BYTES: usize = 96;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Budget {
    /// The records of objects that have not moved to pages, the index of the pages, and the buckets.
    Objects,
    /// The records of multipart uploads and of their parts.
    Uploads,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Account {
    budget: Budget,
    /// Empty for the records of the buckets themselves, which share one account.
    bucket: Box<[u8]>,
}

/// The bytes of the store that the catalog's records take, by bucket.
#[derive(Default)]
pub(crate) struct BucketUsage {
    accounts: BTreeMap<Account, usize>,
    /// Indexed by `Budget`.
    totals: [usize; 2],
}

pub(crate) const fn entry_bytes(field: &[u8], value: &[u8]) -> usize {
    ENTRY_BYTES + field.len() + value.len()
}

impl Budget {
    const fn bytes(self, store_bytes: usize) -> usize {
        match self {
            Self::Objects => store_bytes / 2,
            Self::Uploads => store_bytes / 4,
        }
    }

    const fn error(self) -> ObjectStoreError {
        match self {
            Self::Objects => ObjectStoreError::TooManyObjects,
            Self::Uploads => ObjectStoreError::TooManyUploads,
        }
    }
}

impl Account {
    /// Returns `None` for the kernel's own records.
    fn of(field: &[u8]) -> Option<Self> {
        let mut names = field.split(|it| *it == b'/');
        let (budget, bucket) = match names.next()? {
            b"b" | b"t" => (Budget::Objects, &[][..]),
            b"o" => (Budget::Objects, names.next()?),
            b"i" => (Budget::Objects, names.nth(1)?),
            b"u" => (Budget::Uploads, names.next()?),
            b"p" => (Budget::Uploads, names.nth(2)?),
            _ => return None,
        };
        let bucket = bucket.into();
        Some(Self { budget, bucket })
    }
}

impl BucketUsage {
    /// Adds a field of the table if `delta` is 1, and removes it if `delta` is -1.
    pub(crate) fn count(&mut self, field: &[u8], value: &[u8], delta: i32) {
        let Some(account) = Account::of(field) else {
            return;
        };
        let bytes = entry_bytes(field, value) as isize * delta as isize;
        let total = &mut self.totals[account.budget as usize];
        *total = total.saturating_add_signed(bytes);
        let held = self.accounts.remove(&account).unwrap_or(0);
        let held = held.saturating_add_signed(bytes);
        if held > 0 {
            self.accounts.insert(account, held);
        }
    }

    /// Fails if writing `record` would take the field's bucket beyond its share. A deletion never fails, and neither
    /// does a record that is no longer than the one in `table`.
    pub(crate) fn check(
        &self,
        table: &CatalogTable,
        field: &[u8],
        record: &[u8],
        store_bytes: usize,
    ) -> ObjectStoreResult<()> {
        // The change marker of a bucket must not keep its objects out. There is one for each bucket.
        if record.is_empty() || field.starts_with(b"t/") {
            return Ok(());
        }
        let Some(account) = Account::of(field) else {
            return Ok(());
        };
        let old_bytes = table.get(field).map_or(0, |it| entry_bytes(field, it));
        let added = entry_bytes(field, record).saturating_sub(old_bytes);
        let held = self.accounts.get(&account).copied().unwrap_or(0) + added;
        let total = self.totals[account.budget as usize] + added;
        let free = account.budget.bytes(store_bytes).saturating_sub(total);
        if added > 0 && held > free {
            return Err(account.budget.error());
        }
        Ok(())
    }
}
