//! Downloads image layers from a registry in parallel, with resumption.
//!
//! A layer is downloaded either for an explicit *pull*, such as `docker pull`, or for the start of a container. A task
//! needs a *permit* for each download. The *caller* is the user who has asked for the image.
//!
//! Limits: `IMAGE_DOWNLOADS_MAX` downloads at a time for one image, `PULL_DOWNLOADS_MAX` for all pulls together, and
//! `NODE_DOWNLOADS_MAX` for the whole node.

use super::catalog::ImageCatalog;
use super::layers::{self, LayerWriter, POLL_INTERVAL};
use super::linux_image::LinuxImage;
use super::progress::ImageProgress;
use super::pull::{Blob, RegistryClient};
use super::unpack_queue::UnpackShare;
use crate::security::users::Scope;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::linux::INIT_TIMEOUT;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::LOAD_TIMEOUT;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;

const IMAGE_DOWNLOADS_MAX: usize = 2;
/// The most layers that a node downloads at once. This is below the number of requests that the node's HTTP client can
/// run at once, so that other requests still get through.
const NODE_DOWNLOADS_MAX: usize = 5;
/// The most layers that explicit pulls download at once. One download is left for starting containers, so that a
/// failover does not wait for pulls.
const PULL_DOWNLOADS_MAX: usize = NODE_DOWNLOADS_MAX - 1;
/// The lowest average speed of a download. A slower download fails, because other downloads may be waiting for its
/// permit or for the same layer.
const BYTES_PER_S_MIN: u64 = 32 << 10;

struct LayerDownload {
    registry: RegistryClient,
    url: String,
    layer: Blob,
    /// Whether the layer belongs to no image that the caller may see. Such a layer is downloaded even if this node
    /// already has it. Otherwise a user could read another user's private layer by naming its digest in a manifest.
    is_hidden: bool,
    share: UnpackShare,
    progress: Rc<ImageProgress>,
}

/// Returns the layers of `wanted` that are in no image that the caller may see. The result is empty unless the caller
/// is limited to some projects.
async fn hidden_layers(cx: &mut TaskContext, wanted: &[Blob]) -> Vec<Blob> {
    let caller = cx.caller();
    let scope = cx.with(|cx, _| Scope::of(cx, caller));
    if !scope.is_limited() {
        return Vec::new();
    }
    layers::read_programs(cx).await;
    cx.with(|cx, _| {
        let mut hidden = wanted.to_vec();
        let of_program = &cx.get::<Containers>().layers.of_program;
        for entry in ImageCatalog::new(cx, &scope, caller).entries {
            if let Some(visible) = of_program.get(&entry.image.digest) {
                hidden.retain(|it| !visible.contains(it));
            }
        }
        hidden
    })
}

/// Downloads the layers of `image` that this node lacks. A stored layer is downloaded again if it belongs to no image
/// that the caller may see, to prove that the caller has access to it.
pub(crate) async fn download_layers(
    cx: &mut TaskContext,
    registry: &RegistryClient,
    name: &str,
    image: &LinuxImage,
    share: &UnpackShare,
) -> Result<(), Failure> {
    let progress = ImageProgress::start(cx, format!("pulling {name}"), &image.layers);
    let hidden = hidden_layers(cx, &image.layers).await;

    let mut tasks = VecDeque::new();
    for (index, layer) in image.layers.iter().enumerate() {
        let download = LayerDownload {
            registry: registry.clone(),
            url: layer.url(&image.repository),
            layer: layer.clone(),
            is_hidden: hidden.contains(layer),
            share: share.clone(),
            progress: progress.clone(),
        };
        let work = async move |mut cx: TaskContext| {
            let result = download.run(&mut cx).await;
            result.map_err(|why| Failure::from(format!("layer {}: {}", index + 1, why.text)))
        };
        tasks.push_back(cx.with(|cx, _| cx.start_task(LOAD_TIMEOUT, work)));

        let is_last = index + 1 == image.layers.len();
        while (is_last || tasks.len() == IMAGE_DOWNLOADS_MAX)
            && let Some(task) = tasks.pop_front()
        {
            // Sleep in a loop instead of just awaiting the download. Each sleep restarts the timeout of the current
            // task, which would otherwise expire during the download of a large layer.
            while !task.is_ready() {
                cx.sleep(POLL_INTERVAL).await;
            }
            task.await??;
        }
    }
    Ok(())
}

fn try_acquire_permit(permits: &Rc<()>, share: &UnpackShare) -> Option<Rc<()>> {
    let limit = match share {
        UnpackShare::Pull(_) | UnpackShare::Standby(_) => PULL_DOWNLOADS_MAX,
        UnpackShare::Start(..) => NODE_DOWNLOADS_MAX,
    };
    // Each permit is a clone of the `Rc`. The original in `Containers::downloading` is not a permit.
    let taken_count = Rc::strong_count(permits) - 1;
    (taken_count < limit).then(|| permits.clone())
}

impl LayerDownload {
    async fn run(mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        let name = layers::volume_of(&self.layer);
        let (turn, lock, permit) = loop {
            let turn = self.registry.wait_for_share(cx, "layer").await;

            // Lock the layer, so that only one task downloads it. Skip the lock if the caller may not see the layer yet
            // (`is_hidden`): that caller's registry may be slow, and must not hold up other users who need the same
            // layer.
            let mut lock = None;
            if !self.is_hidden {
                lock = Some(layers::lock(cx, &name).await);
                if cx.with(|cx, _| layers::is_stored(cx, &self.layer)) {
                    self.progress.advance(cx, self.layer.size);
                    return Ok(());
                }
            }

            let permit = cx
                .with(|cx, _| try_acquire_permit(&cx.get::<Containers>().downloading, &self.share));
            if let Some(permit) = permit {
                break (turn, lock, permit);
            }

            // No permit is free. Release the layer's lock and `turn`, which lets a limited user run one download at a
            // time, before waiting. The start of a container may need them, and it may still get the one permit that
            // pulls cannot take.
            drop(lock);
            drop(turn);
            cx.sleep(POLL_INTERVAL).await;
        };

        let mut writer = LayerWriter::create(cx, self.layer.size, self.share.user()).await?;
        self.receive(cx, &mut writer).await?;

        // The download is done, so let other downloads have the permit and this user's turn. Do so before waiting for
        // the layer's lock, which another task may hold for a whole download.
        drop(permit);
        drop(turn);
        let _lock = match lock {
            Some(lock) => lock,
            None => layers::lock(cx, &name).await,
        };
        writer.commit(cx, &self.layer).await
    }

    async fn receive(
        &mut self,
        cx: &mut TaskContext,
        writer: &mut LayerWriter,
    ) -> Result<(), Failure> {
        let grace_end = cx.with(|cx, _| cx.now() + INIT_TIMEOUT);
        let progress = &self.progress;
        let received = self.registry.received.clone();
        let digest = self.layer.digest;
        let store = async |cx: &mut TaskContext, chunk: &[u8]| {
            let deadline = grace_end + Duration::from_secs(writer.written / BYTES_PER_S_MIN);
            if cx.with(|cx, _| cx.now()) > deadline {
                return Err(Failure::from("the registry is too slow"));
            }
            writer.write(cx, chunk).await?;
            progress.advance(cx, chunk.len() as u64);
            received.borrow_mut().insert(digest, writer.written);
            Ok(())
        };
        self.registry.transport.stream(cx, &self.url, store).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pulls_leave_a_permit_to_starts() {
        let permits = Rc::new(());
        let pull = || try_acquire_permit(&permits, &UnpackShare::Pull(None));
        let start = || try_acquire_permit(&permits, &UnpackShare::Start(None, None));
        let pulls = Vec::from_iter(core::iter::from_fn(pull));
        assert_eq!(pulls.len(), PULL_DOWNLOADS_MAX);

        let starts = Vec::from_iter(core::iter::from_fn(start));
        assert_eq!(starts.len(), 1);
    }
}
