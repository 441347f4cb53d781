//! Unpacks the images of services ahead of a failover.
//!
//! Unpacking a large image takes minutes. If a node began only when the service's own node has failed, the application
//! would be down for all that time. So each node unpacks the images of the services that may fail over to it.
//!
//! Limits: one image at a time, and only with memory and pool space to spare.

use super::linux_image::{LinuxImage, snapshot_of, unpacked_images};
use super::replication::has_layers;
use super::unpack_queue::UnpackShare;
use crate::storage::Storage;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::{self, SHORT_DIGEST_BYTES};
use crate::workloads::containers::linux::INIT_MEMORY_BYTES;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::LOAD_TIMEOUT;
use crate::workloads::vm::sandbox::change_pool;
use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use rayos_base::digest::{Digest, Hex};
use rayos_base::oneshot::Receiver;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_base::time::{Duration, Instant};
use rayos_volumes::{BLOCK_BYTES, VolumeChange};

/// How long a service must have had its image. Until then its deployment needs the processors, and may be rolled back.
const SETTLE_TIME: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_AFTER: Duration = Duration::from_secs(3600);
const FREE_MEMORY_BYTES_MIN: u64 = 3 * INIT_MEMORY_BYTES as u64;
/// The unpacked images must leave 1/`POOL_RESERVE_DIVISOR` of the pool free. An image is assumed to take `EXPANSION`
/// times the size of its layers.
const POOL_RESERVE_DIVISOR: u64 = 5;
const EXPANSION: u64 = 3;

#[derive(Default)]
pub(crate) struct StandbyImages {
    /// The wanted images that are not unpacked yet.
    pending: SortedMap<Digest, PendingImage>,
    task: Option<(Digest, Receiver<Result<(), Failure>>)>,
    check_at: Instant,
}

struct PendingImage {
    due: Instant,
    /// Why the last attempt has failed.
    error: Option<String>,
}

impl StandbyImages {
    /// `wanted` returns the Linux images of the services that may fail over to this node.
    pub(crate) fn step(&mut self, cx: &mut KernelContext, wanted: &dyn Fn() -> SortedSet<Digest>) {
        let now = cx.now();
        if now < self.check_at || cx.machine.check_virtualization().is_err() {
            return;
        }
        self.check_at = now + CHECK_INTERVAL;

        if let Some((digest, task)) = self.task.take_if(|(_, task)| task.is_ready())
            && let Some(Ok(Err(failure))) = task.try_recv()
            && let Some(image) = self.pending.get_mut(&digest)
        {
            image.due = now + RETRY_AFTER;
            image.error = Some(failure.text);
        }

        let unpacked = unpacked_images(cx);
        let mut wanted = wanted();
        self.release_space(cx, wanted.iter().filter(|it| unpacked.contains(it)));
        wanted.retain(|it| !unpacked.contains(it));
        self.pending.retain(|digest, _| wanted.contains(digest));
        for digest in wanted.iter() {
            let due = now + SETTLE_TIME;
            self.pending
                .entry(*digest)
                .or_insert(PendingImage { due, error: None });
        }

        let mut pending = self.pending.iter_mut().filter(|_| self.task.is_none());
        let Some((&digest, image)) =
            pending.find(|(digest, it)| now >= it.due && has_layers(cx, digest))
        else {
            return;
        };
        if cx.memory().free_bytes < FREE_MEMORY_BYTES_MIN {
            image.error =
                (now >= image.due + RETRY_AFTER).then(|| "not enough memory; see mem".into());
            return;
        }
        let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
            unpack(&mut cx, digest).await
        });
        self.task = Some((digest, task));
    }

    /// If the pool is nearly full, deletes one of the `unpacked` images that no container of this node uses. Users' data
    /// matters more than a quick failover.
    fn release_space<'a>(
        &mut self,
        cx: &mut KernelContext,
        mut unpacked: impl Iterator<Item = &'a Digest>,
    ) {
        if self.task.is_some() || has_free_space(cx, POOL_RESERVE_DIVISOR * 2, 0) {
            return;
        }
        let table = &cx.get::<Containers>().table;
        if let Some(&digest) = unpacked.find(|it| table.users(**it).next().is_none()) {
            let name = snapshot_of(&digest);
            let task = cx.start_task(LOAD_TIMEOUT, async move |mut cx| {
                change_pool(&mut cx, VolumeChange::Delete { name }).await
            });
            self.task = Some((digest, task));
        }
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let mut pending = self.pending.iter();
        let (digest, why) = pending.find_map(|(digest, it)| Some((digest, it.error.as_ref()?)))?;
        let name = name_of(digest);
        Some(format!(
            "a failover to this node would be slow, because it cannot unpack {name}: {why}"
        ))
    }
}

/// Whether 1/`divisor` of the pool would be free after writing `bytes`.
fn has_free_space(cx: &KernelContext, divisor: u64, bytes: u64) -> bool {
    let volumes = &cx.get::<Storage>().volumes;
    volumes.writable_blocks() * BLOCK_BYTES as u64 >= volumes.view().size_bytes / divisor + bytes
}

fn name_of(digest: &Digest) -> String {
    format!("image {}", Hex(&digest[..SHORT_DIGEST_BYTES]))
}

async fn unpack(cx: &mut TaskContext, digest: Digest) -> Result<(), Failure> {
    let file = Containers::load_program(cx, &digest).await?;
    let image = LinuxImage::decode(&file).ok_or("it is damaged")?;

    let layer_bytes: u64 = image.layers.iter().map(|it| it.size).sum();
    if !cx.with(|cx, _| has_free_space(cx, POOL_RESERVE_DIVISOR, EXPANSION * layer_bytes)) {
        return Err("the pool is too full; see storage status".into());
    }

    let user = cx.with(|cx, _| images::owner(cx.config.current(), &digest));
    Box::pin(image.unpack(cx, &name_of(&digest), UnpackShare::Standby(user))).await
}
