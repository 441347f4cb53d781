//! Checks requests to keyed volumes before anything is read.

use crate::Volumes;
use crate::directory::{self, VALUE_BLOCKS};
use crate::error::VolumeError;
use crate::objects::{KeyOperation, VolumeKey};
use crate::pointer::BLOCK_BYTES;
use crate::request::VolumeId;
use crate::row::VolumeKind;
use rayos_base::buffer::Buffer;

impl Volumes {
    pub(crate) fn check_object(
        &self,
        volume: VolumeId,
        key: &VolumeKey,
        operation: &KeyOperation,
        data: Option<&Buffer>,
    ) -> Result<(), VolumeError> {
        let live = self.pool.live_of(volume).ok_or(VolumeError::NoVolume)?;
        // A directory block read before the restore would overwrite the restored one.
        if self.changes.is_restore_waiting(&live.name) {
            return Err(VolumeError::Busy);
        }
        if !live.kind.has_keys() {
            return Err(VolumeError::WrongKind {
                name: live.name.clone(),
                kind: VolumeKind::Object.name(),
            });
        }
        if *operation != KeyOperation::List && !directory::is_key(key) {
            return Err(VolumeError::BadKey);
        }
        let capacity = data.map_or(0, Buffer::capacity);
        let max = VALUE_BLOCKS * BLOCK_BYTES as u64;
        let (is_valid, end) = match operation {
            KeyOperation::Put { offset, bytes, .. } => {
                let is_aligned = offset % BLOCK_BYTES as u64 == 0;
                let fits = bytes.next_multiple_of(BLOCK_BYTES) <= capacity;
                (is_aligned && fits, offset.saturating_add(*bytes as u64))
            }
            KeyOperation::Get { offset } => (
                offset % BLOCK_BYTES as u64 == 0 && capacity >= BLOCK_BYTES,
                0,
            ),
            KeyOperation::List | KeyOperation::Remove => (true, 0),
        };
        match is_valid && end <= max {
            true => Ok(()),
            false => Err(VolumeError::BadRequest),
        }
    }
}
