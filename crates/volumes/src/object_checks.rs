//! Checks requests to keyed volumes before anything is read.

use crate::Volumes;
use crate::directory::{self, VALUE_BLOCKS};
use crate::error::VolumeError;
use crate::objects::{Key, ObjectAct};
use crate::pointer::BLOCK_BYTES;
use crate::request::VolumeId;
use crate::row::Kind;
use rayos_base::buffer::Buffer;

impl Volumes {
    pub(crate) fn check_object(
        &self,
        volume: VolumeId,
        key: &Key,
        act: &ObjectAct,
        data: Option<&Buffer>,
    ) -> Result<(), VolumeError> {
        let live = self.live_of(volume).ok_or(VolumeError::NoVolume)?;
        // A directory that was read before would be written over the one that comes.
        if self.is_restore_waiting(&live.name) {
            return Err(VolumeError::Busy);
        }
        if !live.kind.has_keys() {
            return Err(VolumeError::NotOfKind {
                name: live.name.clone(),
                kind: Kind::Object.name(),
            });
        }
        if *act != ObjectAct::List && !directory::is_key(key) {
            return Err(VolumeError::BadKey);
        }
        let room = data.map_or(0, Buffer::capacity);
        let most = VALUE_BLOCKS * BLOCK_BYTES as u64;
        let (is_good, end) = match act {
            ObjectAct::Put { offset, bytes, .. } => {
                let is_whole = offset % BLOCK_BYTES as u64 == 0;
                let fits = bytes.next_multiple_of(BLOCK_BYTES) <= room;
                (is_whole && fits, offset.saturating_add(*bytes as u64))
            }
            ObjectAct::Get { offset } => {
                (offset % BLOCK_BYTES as u64 == 0 && room >= BLOCK_BYTES, 0)
            }
            ObjectAct::List | ObjectAct::Remove => (true, 0),
        };
        match is_good && end <= most {
            true => Ok(()),
            false => Err(VolumeError::BadRequest),
        }
    }
}
