//! The lock that keeps other writers from removing packs, or taking a number.
//!
//! S3 has no portable compare-and-swap, and a node that seems to be down may only be cut off. So each writer writes a
//! lock file of its own, and then reads those of the others: of two writers, at least one sees the other.
//!
//! Invariant: a writer stops before others may take its lock for stale. Only that depends on clocks.

use crate::repository::{CHECKPOINT, MARKER, manifest_path};
use crate::{Manifest, Repository, Result};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::Failure;
use serde::{Deserialize, Serialize};

const REFRESH_SECS: u64 = 60;
/// A writer that has not refreshed its lock for this long gives up. The rest of `STALE_SECS` is for its last request.
const LOST_SECS: u64 = 20 * 60;
const STALE_SECS: u64 = 30 * 60;
const LOCKS_MAX: usize = 1024;

#[derive(Serialize, Deserialize)]
struct LockFile {
    written_secs: u64,
    /// The number of the manifest that the writer may write at any moment.
    claimed_number: Option<u64>,
}

pub struct RepositoryLock {
    pub(crate) repository: Repository,
    owner: String,
    file: LockFile,
    /// The locks of the other writers, as of the last check.
    others: Vec<LockFile>,
}

fn lock_path(owner: &str) -> String {
    format!("locks/{owner}")
}

fn locked(detail: &str) -> Failure {
    Failure::unavailable(format_args!(
        "another node has locked the backups ({detail})"
    ))
}

impl RepositoryLock {
    /// `owner` must survive a reboot, so that a writer takes over its own lock after a power cut.
    pub fn new(repository: &Repository, owner: String) -> Self {
        Self {
            repository: repository.clone(),
            owner,
            file: LockFile {
                written_secs: 0,
                claimed_number: None,
            },
            others: Vec::new(),
        }
    }

    /// Fails if another writer has a lock. Call `release` in any case.
    ///
    /// A writer for which `is_down` holds is not waited for, but its lock still protects all packs.
    pub async fn acquire(&mut self, is_down: &dyn Fn(&str) -> bool) -> Result {
        self.write().await?;
        self.check_other_locks(is_down).await?;
        if !self.repository.has_marker {
            self.repository.write(MARKER, Vec::new()).await?;
        }
        Ok(())
    }

    /// Removes the lock, also that of an earlier operation of the same owner.
    pub async fn release(self) -> Result {
        let path = lock_path(&self.owner);
        self.repository.backend.remove(&path).await
    }

    /// Whether another writer's lock keeps `prune` from removing packs.
    pub const fn has_other_writer(&self) -> bool {
        !self.others.is_empty()
    }

    pub(crate) async fn check_other_locks(&mut self, may_share: &dyn Fn(&str) -> bool) -> Result {
        self.others.clear();
        let Repository { backend, .. } = &self.repository;
        let mut owners = Vec::new();
        let mut add = |owner: &str, _| owners.push(String::from(owner));
        let first = backend.list("locks", "");
        let listed = self.repository.list("locks", first, LOCKS_MAX, &mut add);
        listed.await?;

        for owner in owners.iter().filter(|it| **it != self.owner) {
            let path = lock_path(owner);
            let file = self.repository.read::<LockFile>(&path).await?;
            let Some(other) = file.undamaged(&path)? else {
                continue;
            };
            if backend.unix_secs().abs_diff(other.written_secs) >= STALE_SECS {
                backend.remove(&path).await?;
            } else if may_share(owner) {
                self.others.push(other);
            } else {
                return Err(locked(&path));
            }
        }
        Ok(())
    }

    async fn write(&mut self) -> Result {
        self.file.written_secs = self.repository.backend.unix_secs();
        let bytes = postcard::to_vec(&self.file)?;
        self.repository.write(&lock_path(&self.owner), bytes).await
    }

    fn secs_since(&self, time: u64) -> u64 {
        self.repository.backend.unix_secs().abs_diff(time)
    }

    /// Writes the lock again. Fails if another writer may have removed it as stale.
    async fn confirm(&mut self) -> Result {
        let previous_secs = self.file.written_secs;
        let path = lock_path(&self.owner);
        if self.repository.backend.get(&path, None).await?.is_some() {
            self.write().await?;
            if self.secs_since(previous_secs) < LOST_SECS {
                return Ok(());
            }
        }
        Err(Failure::unavailable(format_args!(
            "the lock on the backups has expired"
        )))
    }

    /// Call this often in long work.
    pub(crate) async fn refresh(&mut self) -> Result {
        if self.secs_since(self.file.written_secs) >= REFRESH_SECS {
            self.confirm().await?;
        }
        Ok(())
    }

    /// The highest number that a backup has, or that another writer is about to use.
    async fn last_number(&self) -> Result<u64> {
        let newest = self.repository.backups().await?.first().copied();
        let claimed = self.others.iter().filter_map(|it| it.claimed_number);
        Ok(claimed.chain(newest).max().unwrap_or(CHECKPOINT))
    }

    /// Writes the manifest of a backup whose packs are stored, and returns its number.
    pub(crate) async fn commit(&mut self, manifest: &Manifest) -> Result<u64> {
        let number = self.last_number().await?.checked_add(1);
        let number = number
            .ok_or("the backup numbers at this location are exhausted; use another location")?;

        // The claim is for writers that start later, and the check finds those that have started already.
        self.file.claimed_number = Some(number);
        self.confirm().await?;
        self.check_other_locks(&|_| true).await?;
        let path = manifest_path(number);
        if self.last_number().await? >= number {
            return Err(locked(&path));
        }

        self.refresh().await?;
        let bytes = postcard::to_vec(manifest)?;
        self.repository.write(&path, bytes).await?;
        Ok(number)
    }
}
