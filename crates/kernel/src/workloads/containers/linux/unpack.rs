//! Unpacks the layers of a Linux image into a snapshot in the node's pool.
//!
//! Layers are untrusted archives, so the RayOS kernel never parses one. It streams them to the init of a temporary
//! sandbox. The init unpacks them onto an empty disk, within limits on time and space.
//!
//! Invariant: an image's snapshot exists only if all layers have matched their digests.

use super::{INIT_LIMITS, Init};
use crate::storage::{Storage, volume_client};
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::Lookup;
use crate::workloads::containers::images::download::download_layers;
use crate::workloads::containers::images::image_name::NameParts;
use crate::workloads::containers::images::layers;
use crate::workloads::containers::images::linux_image::{LinuxImage, snapshot_of, unpacked_bytes};
use crate::workloads::containers::images::progress::ImageProgress;
use crate::workloads::containers::images::pull::RegistryClient;
use crate::workloads::containers::images::replication::copy_layers;
use crate::workloads::containers::images::unpack_queue::UnpackShare;
use crate::workloads::vm::sandbox::{RootDisk, change_pool};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_base::subject::Subject;
use rayos_base::time::Duration;
use rayos_init_protocol::{Event, HostRequest};
use rayos_volumes::{VolumeChange, VolumeOwner};

/// The base size of a root disk. The full size is this plus `EXPANSION` times the size of the image's compressed
/// layers. The disk is sparse, so unused space costs nothing.
const ROOT_BYTES: u64 = 16 << 30;
const EXPANSION: u64 = 4;
/// Sets the timeout for unpacking, which is the root disk's size divided by this rate. The init's limits on a layer's
/// bytes and entries do not bound the time, because an attacker can make a single entry slow to unpack, for example
/// with chains of symbolic links.
const UNPACK_BYTES_PER_S_MIN: u64 = 4 << 20;

/// Waits for any task that is unpacking the image. Returns the lock for creating the image's snapshot, or `None` if the
/// snapshot exists.
async fn lock_if_missing(cx: &mut TaskContext, digest: &Digest) -> Option<layers::NameGuard> {
    let lock = layers::lock(cx, &snapshot_of(digest)).await;
    let is_missing = cx.with(|cx, _| unpacked_bytes(cx, digest)).is_none();
    is_missing.then_some(lock)
}

impl LinuxImage {
    /// Makes sure that the image's snapshot exists.
    pub(crate) async fn unpack(
        &self,
        cx: &mut TaskContext,
        name: &str,
        share: UnpackShare,
    ) -> Result<(), Failure> {
        let user = share.user();
        let digest = self.digest();
        cx.with(|cx, _| cx.machine.check_virtualization())?;
        cx.poll_each_tick(|cx| {
            let found = cx
                .get::<Storage>()
                .volumes
                .volume_named(VolumeOwner::Containers, "");
            (found != Err(rayos_volumes::VolumeError::Mounting)).then_some(())
        })
        .await;
        if lock_if_missing(cx, &digest).await.is_none() {
            return Ok(());
        }

        if let Err(why) = copy_layers(cx, name, &self.layers, user).await {
            if self.repository.is_empty() {
                return Err(format!("a layer is missing: {}", why.text).into());
            }
            let mut registry =
                cx.with(|cx, _| RegistryClient::new(cx, Subject::KERNEL, self.secret.as_ref()))?;
            let namespace = NameParts::parse(name).and_then(|it| it.namespace);
            registry.limit_to(namespace.map(String::from));
            download_layers(cx, &registry, name, self, &share).await?;
        }

        let progress = ImageProgress::start(cx, format!("unpacking {name}"), &self.layers);
        // Wait in the node's queue for unpacking first, and lock the image only afterwards. In the opposite order,
        // other users who need this image would be blocked for as long as this user waits in the queue.
        let _turn = share.wait_for_turn(cx).await;
        let Some(_lock) = lock_if_missing(cx, &digest).await else {
            return Ok(());
        };

        let root = cx.with(|cx, _| RootDisk::new(cx));
        let mut init = cx.with(|cx, _| Init::new(cx, "unpack", INIT_LIMITS));
        let layer_sizes = Vec::from_iter(self.layers.iter().map(|it| it.size));
        let volume = root.name().clone();
        let bytes = ROOT_BYTES + EXPANSION * layer_sizes.iter().sum::<u64>();
        let timeout = Duration::from_secs(bytes / UNPACK_BYTES_PER_S_MIN);
        init.unpack_deadline = Some(cx.with(|cx, _| cx.now()) + timeout);
        change_pool(
            cx,
            volume_client::creation(&volume, bytes.next_multiple_of(1 << 20), user),
        )
        .await?;

        init.boot(cx).await?;
        init.sandbox.attach_disk(cx, &volume).await?;

        let stream = init.request(&HostRequest::Unpack { layer_sizes });
        for (number, layer) in (1..).zip(&self.layers) {
            if stream.is_peer_finished() {
                break;
            }
            let send = async |cx: &mut TaskContext, chunk: &[u8]| {
                if !stream.is_peer_finished() {
                    stream.write_all(chunk);
                }
                progress.advance(cx, chunk.len() as u64);
                init.wait(cx, || {
                    let can_continue = stream.has_room() || stream.is_peer_finished();
                    Ok(can_continue.then_some(()))
                })
                .await
            };
            let result = layers::read(cx, layer, 0, send).await;
            result.map_err(|why| format!("layer {number}: {}", why.text))?;
        }
        init.expect_event(cx, &stream, Event::Exited(0)).await?;

        change_pool(
            cx,
            VolumeChange::Snapshot {
                volume,
                name: snapshot_of(&digest),
                user,
            },
        )
        .await
    }
}
