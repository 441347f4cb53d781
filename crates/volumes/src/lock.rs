//! Locks that keep other writers from a volume whose file system is mounted.
//!
//! Invariant: a lock ends when the pool is unmounted, because completed writes may have been lost.

use crate::{BlockPool, VolumeError, VolumeId, VolumeName, VolumeOwner, Volumes};

impl Volumes {
    /// Reserves changes to a volume for `VolumeCaller::Files`. It can still be read, and snapshotted.
    pub fn lock(&mut self, volume: VolumeId) {
        self.pool.locked.push(volume);
    }

    pub fn unlock(&mut self, volume: VolumeId) {
        self.pool.locked.retain(|it| *it != volume);
    }

    /// How often the pool has been unmounted.
    pub const fn unmounts(&self) -> u64 {
        self.pool.unmounts as u64
    }

    /// Whether the pool has been mounted again since the handle of a local volume was looked up.
    pub fn is_remounted_since(&self, volume: VolumeId) -> bool {
        let is_local = !volume.is_distributed() && volume != VolumeId::default();
        is_local && self.is_ready() && volume.unmounts != self.pool.unmounts
    }

    /// Fails if the volume may no longer be as the holder of the lock has left it.
    pub fn check_lock(&self, volume: VolumeId) -> Result<(), VolumeError> {
        match self.distributed.get(volume) {
            _ if !self.pool.locked.contains(&volume) => Err(VolumeError::NotMounted),
            Some(it) if !it.is_attached => {
                Err(VolumeError::Distributed("another node has attached it"))
            }
            _ => self
                .size_in_blocks(volume)
                .map(drop)
                .ok_or(VolumeError::NoVolume),
        }
    }
}

impl BlockPool {
    pub(crate) fn check_unlocked(&self, volume: VolumeId) -> Result<(), VolumeError> {
        if self.locked.contains(&volume) {
            Err(VolumeError::Locked)
        } else {
            Ok(())
        }
    }

    pub(crate) fn check_name_unlocked(
        &self,
        owner: VolumeOwner,
        name: &VolumeName,
    ) -> Result<(), VolumeError> {
        let found = self.table.volume_named(owner, name);
        found.map_or(Ok(()), |(slot, row)| {
            self.check_unlocked(self.handle(slot, row.id))
        })
    }
}
