//! Chooses the size of container volumes, and grows them while they are used.
//!
//! A volume takes space only for the data that is written to it. So unless the container's `--disk` option sets a size,
//! the volume is simply made as large as its pools allow.
//!
//! The exception is a *charged* volume: a distributed volume whose whole size counts against a user's quota. It is kept
//! only somewhat larger than its data, and grows as it fills. The margin between its data and its size is its
//! *headroom*.

use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::UserId;
use rayos_base::time::{Duration, Instant};
use rayos_diststore::volume::VOLUME_BYTES_MAX;
use rayos_volumes::{
    BLOCK_BYTES, DistributedAction, VolumeChange, VolumeName, VolumeOwner, Volumes,
};
use rayos_wasi::volume::volume_bytes_for;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A charged volume's headroom is at most the pool's free space divided by this number. A larger headroom would use up
/// quota that the user needs for other volumes.
const CHARGED_ROOM_DIVISOR: u64 = 8;
/// A charged volume's headroom equals the size of its data, but is at least this value if the pool has enough room.
/// Growth starts when half of the headroom is used. The value is large, so that a fast writer cannot fill the other
/// half before the volume has grown.
const CHARGED_HEADROOM_BYTES: u64 = 4 << 30;
/// A WebAssembly container's local volume is this many times as large as the node's pool. The extra size costs nothing,
/// because unwritten blocks take no space. It lets the volume make full use of a larger pool if it is later restored
/// there from a backup.
const POOL_MULTIPLE: u64 = 4;
const LOCAL_BYTES_MIN: u64 = 60 << 30;
/// The smallest volume of a Linux container. The journal of ext4 takes a quarter of it.
pub(super) const LINUX_BYTES_MIN: u64 = 64 << 20;
const LOCAL_BYTES_MAX: u64 = 15 << 40;
const GROW_TIMEOUT: Duration = Duration::from_secs(60);

/// The size that the local volume of a WebAssembly container should have.
pub(super) fn local_wasm_bytes(pool_bytes: u64) -> u64 {
    (pool_bytes * POOL_MULTIPLE).clamp(LOCAL_BYTES_MIN, LOCAL_BYTES_MAX)
}

/// The size that the local volume of a Linux container should have. `limit` is the container's `--disk`.
pub(super) fn local_linux_bytes(pool_bytes: u64, limit: Option<u64>) -> u64 {
    limit
        .unwrap_or(pool_bytes)
        .clamp(LINUX_BYTES_MIN, LOCAL_BYTES_MAX)
}

/// How much larger than its data a volume without `--disk` should be. `room_bytes` is the free space of its pools, and
/// `is_charged` says whether its size counts against a user's quota.
pub(super) fn headroom(used_bytes: u64, room_bytes: u64, is_charged: bool) -> u64 {
    if is_charged {
        used_bytes
            .max(CHARGED_HEADROOM_BYTES)
            .min(room_bytes / CHARGED_ROOM_DIVISOR)
    } else {
        room_bytes
    }
}

pub(super) fn size_for(data_bytes: u64) -> u64 {
    volume_bytes_for(data_bytes).min(VOLUME_BYTES_MAX)
}

/// Returns the size to which the volume `name` should grow now, or `None` if it is large enough. `limit` is the
/// `--disk` option of the volume's container, and applies to a distributed volume. `local_bytes` is the size that a
/// local volume should have.
pub(super) fn wanted_bytes(
    volumes: &Volumes,
    name: &str,
    limit: Option<u64>,
    local_bytes: u64,
) -> Option<u64> {
    let Some(volume) = volumes.find_distributed(name) else {
        let id = volumes.volume_named(VolumeOwner::Users, name).ok()?;
        let bytes = volumes.size_in_blocks(id)? * BLOCK_BYTES as u64;
        return (bytes < local_bytes).then_some(local_bytes);
    };

    let bytes = volume.blocks * BLOCK_BYTES as u64;
    if let Some(limit) = limit {
        return Some(size_for(limit)).filter(|it| *it > bytes);
    }

    let space = volumes.distributed.space.get(&volume.id)?;
    let headroom = headroom(space.used_bytes, space.room_bytes, space.is_charged);
    let is_short = bytes < size_for(space.used_bytes.saturating_add(headroom / 2));
    is_short.then(|| size_for(space.used_bytes.saturating_add(headroom)))
}

pub(super) struct GrowthRequest {
    pub name: VolumeName,
    pub bytes: u64,
    pub user: Option<UserId>,
}

impl GrowthRequest {
    pub(super) async fn run(self, cx: &mut TaskContext) -> Result<(), Failure> {
        let Self { name, bytes, user } = self;
        if cx.with(|kernel, _| volume_client::is_distributed(kernel, &name)) {
            let action = DistributedAction::Grow { bytes, user };
            return volume_client::change_distributed(cx, &name, action).await;
        }
        change_local(
            cx,
            VolumeChange::Grow {
                volume: name,
                bytes,
                user,
            },
        )
        .await
    }
}

pub(crate) async fn change_local(
    cx: &mut TaskContext,
    change: VolumeChange,
) -> Result<(), Failure> {
    let submitted = cx.poll_each_tick(|kernel| {
        if !kernel.get::<Storage>().volumes.can_submit_change() {
            return None;
        }
        Some(kernel.with(|it: &mut Containers, kernel| {
            it.volumes
                .client
                .submit_change(kernel, VolumeOwner::Users, change.clone())
        }))
    });
    let changed = submitted.await;
    Ok(changed.await??)
}

struct GrowthAttempt {
    name: VolumeName,
    result: Receiver<Result<(), Failure>>,
    /// Why the previous attempt to grow this volume failed, if it did.
    failure: Option<Failure>,
}

/// The attempts to grow the volumes that are too small.
#[derive(Default)]
pub(super) struct VolumeGrowth {
    attempts: Vec<GrowthAttempt>,
    check_at: Option<Instant>,
}

impl VolumeGrowth {
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.check_at.is_none_or(|at| at <= now)
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.attempts.is_empty()
    }

    /// Starts a task to grow each volume in `wanted`, unless a task for that volume is still running.
    pub(super) fn step(&mut self, cx: &mut KernelContext, wanted: Vec<GrowthRequest>) {
        self.check_at = Some(cx.now() + CHECK_INTERVAL);
        self.attempts
            .retain(|attempt| wanted.iter().any(|it| it.name == attempt.name));
        for request in wanted {
            let name = request.name.clone();
            let mut failure = None;
            if let Some(index) = self.attempts.iter().position(|it| it.name == name) {
                let Some(result) = self.attempts[index].result.try_recv() else {
                    continue;
                };
                failure = result.ok().and_then(Result::err);
                self.attempts.remove(index);
            }

            let result =
                cx.start_task(GROW_TIMEOUT, async move |mut cx| request.run(&mut cx).await);
            self.attempts.push(GrowthAttempt {
                name,
                result,
                failure,
            });
        }
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = (&VolumeName, &Failure)> {
        self.attempts
            .iter()
            .filter_map(|it| Some((&it.name, it.failure.as_ref()?)))
    }
}
