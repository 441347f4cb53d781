//! Downloads layers from a registry, side by side, and resumes broken ones.
//!
//! Limits: `IMAGE_DOWNLOADS_MAX` at a time for an image, `PULL_DOWNLOADS_MAX` for pulls, and `NODE_DOWNLOADS_MAX` for all.

use super::image::LinuxImage;
use super::layers::{self, LayerWriter, POLL_INTERVAL};
use super::progress::ImageProgress;
use super::unpack_queue::UnpackShare;
use crate::security::users::Scope;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::images::catalog::ImageCatalog;
use crate::workloads::containers::images::pull::{Blob, RegistryClient};
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::LOAD_TIMEOUT;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::time::Duration;

const IMAGE_DOWNLOADS_MAX: usize = 2;
/// The most layers that a node downloads at once. The HTTP client's remaining slots are left for other requests.
const NODE_DOWNLOADS_MAX: usize = 5;
/// The most layers that explicit pulls download at once. One download is left for starting containers, so that a
/// failover does not wait for pulls.
const PULL_DOWNLOADS_MAX: usize = NODE_DOWNLOADS_MAX - 1;
/// A download is given up after this many retries in a row that receive no new bytes.
const RETRIES_MAX: u64 = 5;
/// A download that is slower on average is given up, because other downloads may be waiting for it.
const BYTES_PER_S_MIN: u64 = 32 << 10;

struct LayerDownload {
    registry: RegistryClient,
    url: String,
    layer: Blob,
    /// Whether the layer is in none of the images that the caller may see. It is then downloaded even if this node has
    /// it, because knowing a digest gives no right to a layer.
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

/// Downloads the layers that this node lacks, and those that `hidden_layers` returns.
pub(super) async fn download_layers(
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
            // Polling restarts the command's timeout, which a large layer can outlast.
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
        UnpackShare::Pull(_) => PULL_DOWNLOADS_MAX,
        UnpackShare::Start(..) => NODE_DOWNLOADS_MAX,
    };
    // The subsystem holds one reference itself.
    let taken_count = Rc::strong_count(permits) - 1;
    (taken_count < limit).then(|| permits.clone())
}

impl LayerDownload {
    async fn run(mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        let name = layers::volume_of(&self.layer);
        let (turn, lock, permit) = loop {
            let turn = self.registry.wait_for_share(cx, "layer").await;

            // A layer that is hidden from the caller is downloaded without its lock, so that this user's slow registry
            // cannot hold up others who need the layer.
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

            // No download slot (permit) is free. Release both locks while waiting, because a starting container may
            // need them, and one slot is reserved for such containers.
            drop(lock);
            drop(turn);
            cx.sleep(POLL_INTERVAL).await;
        };

        let mut writer = LayerWriter::create(cx, self.layer.size, self.share.user()).await?;
        self.receive(cx, &mut writer).await?;

        // Release the permit and the user's turn before waiting for the layer's lock, which another task may hold for a
        // whole download.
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
        let grace_end = cx.with(|cx, _| cx.now() + super::INIT_TIMEOUT);
        let progress = &self.progress;
        let received = self.registry.received.clone();
        let digest = self.layer.digest;
        let mut retries = 0;

        loop {
            let offset = writer.written;
            // Only a failure of the connection or the server is worth another attempt.
            let mut can_resume = offset > 0;
            let store = async |cx: &mut TaskContext, chunk: &[u8]| {
                can_resume = false;
                let deadline = grace_end + Duration::from_secs(writer.written / BYTES_PER_S_MIN);
                if cx.with(|cx, _| cx.now()) > deadline {
                    return Err(Failure::from("the registry is too slow"));
                }
                writer.write(cx, chunk).await?;
                progress.advance(cx, chunk.len() as u64);
                received.borrow_mut().insert(digest, writer.written);
                can_resume = true;
                Ok(())
            };
            let result = self.registry.stream(cx, &self.url, "", offset, store).await;

            if writer.written > offset {
                retries = 0;
            }
            if result.is_ok() || !can_resume || retries == RETRIES_MAX {
                return result;
            }
            retries += 1;
            cx.sleep(Duration::from_secs(retries)).await;
        }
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
