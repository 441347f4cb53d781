//! Tells a sandbox the size and the available space of its volumes.
//!
//! Volumes are thinly provisioned, so a storage pool can run out of space while the file system on one of its volumes
//! still shows free space. Linux copes with a full file system, but not with a disk that refuses writes. So the node
//! sends the available space to the init. The init makes the file system report that it is full before the pool is.

use super::{Init, next_event};
use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::Lookup;
use alloc::vec::Vec;
use rayos_base::time::{Duration, Instant};
use rayos_init_protocol::{HostRequest, VolumeSpace};
use rayos_vmm::devices::vsock::VsockStream;
use rayos_volumes::{BLOCK_BYTES, VolumeOwner};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// A sandbox is told about a volume's free space only when that has changed by more than 1/32.
const ROOM_CHANGE_DIVISOR: u64 = 32;

#[derive(Default)]
pub(super) struct SpaceNotifier {
    sent: Vec<VolumeSpace>,
    request: Option<VsockStream>,
    check_at: Option<Instant>,
}

impl SpaceNotifier {
    /// Tells the init if the size or the free space of a volume has changed. `volumes` yields each volume's disk slot
    /// in the sandbox, and its name in the storage pool.
    pub(super) fn step<'a>(
        &mut self,
        cx: &KernelContext,
        init: &Init,
        volumes: impl Iterator<Item = (usize, &'a str)>,
    ) -> Result<(), Failure> {
        if self.check_at.is_some_and(|at| cx.now() < at) {
            return Ok(());
        }
        self.check_at = Some(cx.now() + CHECK_INTERVAL);
        let spaces: Result<Vec<_>, _> = volumes
            .map(|(slot, name)| space_of(cx, slot, name))
            .collect();
        let result = spaces.and_then(|it| self.notify(init, it));
        if result.is_err() {
            self.sent.clear();
            self.request = None;
            self.check_at = Some(cx.now() + RETRY_INTERVAL);
        }
        result
    }

    fn notify(&mut self, init: &Init, spaces: Vec<VolumeSpace>) -> Result<(), Failure> {
        if let Some(request) = &self.request
            && next_event(request)?.is_none()
        {
            return Ok(());
        }
        self.request = None;
        let has_changed = self
            .sent
            .iter()
            .zip(&spaces)
            .any(|(old, new)| differs(old, new));
        if has_changed || self.sent.len() != spaces.len() {
            self.request = Some(init.request(&HostRequest::FitVolumes(spaces.clone())));
            self.sent = spaces;
        }
        Ok(())
    }
}

fn space_of(cx: &KernelContext, slot: usize, name: &str) -> Result<VolumeSpace, Failure> {
    let volume = volume_client::find(cx, VolumeOwner::Users, name)?;
    let size_bytes = volume.blocks * BLOCK_BYTES as u64;
    let room_bytes = cx.get::<Storage>().volumes.room_bytes_of(volume.id);
    Ok(VolumeSpace {
        slot,
        size_bytes,
        room_bytes: room_bytes.min(size_bytes),
    })
}

const fn differs(old: &VolumeSpace, new: &VolumeSpace) -> bool {
    let room_change = old.room_bytes.abs_diff(new.room_bytes);
    old.size_bytes != new.size_bytes || room_change > old.room_bytes / ROOM_CHANGE_DIVISOR
}
