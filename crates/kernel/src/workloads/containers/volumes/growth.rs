//! Sizes the volumes of containers, and grows them in use.
//!
//! A volume is thinly provisioned, so without `--disk` it is simply as large as its storage pools allow. The exception
//! is a *charged* volume: a distributed volume whose whole size counts against a user's quota. It is kept only somewhat
//! larger than its data, and grows as it fills. That margin is its *headroom*.

use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use alloc::vec::Vec;
use rayos_base::oneshot::Receiver;
use rayos_base::subject::UserId;
use rayos_base::time::{Duration, Instant};
use rayos_objects::volume::VOLUME_BYTES_MAX;
use rayos_volumes::{
    BLOCK_BYTES, DistributedAction, VolumeChange, VolumeName, VolumeOwner, Volumes,
};
use rayos_wasi::volume::volume_bytes_for;

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The headroom of a volume that counts against a user's quota is at most 1/8 of the pool's free space, because the
/// quota must hold several volumes.
const CHARGED_ROOM_DIVISOR: u64 = 8;
/// The headroom of a charged volume that has less data than this. The volume grows when half of its headroom is used,
/// so the other half must last a fast writer until the use is reported and the volume has grown.
const CHARGED_HEADROOM_BYTES: u64 = 4 << 30;
/// A local volume is this many times as large as its pool. It is sparse, so that costs nothing, and it can still fill a
/// larger pool to which it is restored.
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

/// The size to which a volume should grow now, if any. `limit` is its container's `--disk`. `local_bytes` is the size
/// that the volume should have if it is local rather than distributed.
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

    /// Keeps one attempt under way for each volume of `wanted`.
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
