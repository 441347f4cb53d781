//! Copies the layers of the cluster's images to every node.
//!
//! A container must be able to fail over to any node, even if its registry is down or its image came from an archive.
//! So each node works in *rounds*: it deletes unused layers, and fetches the layers that it lacks from other nodes. A
//! broken transfer is resumed, from another node if necessary.
//!
//! Limits: in the background, a node copies one layer at a time, and never asks a registry.

use super::layers::{self, LayerWriter};
use super::program_files;
use super::progress::ImageProgress;
use super::pull::Blob;
use crate::cluster::Cluster;
use crate::cluster::fetch::{Download, Fetch, FetchRequest, FileHeader, Upload};
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::images::{self, ImageResource, SHORT_DIGEST_BYTES};
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::LOAD_TIMEOUT;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex};
use rayos_base::oneshot::Receiver;
use rayos_base::subject::UserId;
use rayos_base::time::{Duration, Instant};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// How long to wait for nodes that are busy with other uploads.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
/// After the transfer of a layer has broken off, how long to keep looking for a node that can send the rest.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a layer is kept when no image refers to it. If a failed pull is repeated within this time, the layer need
/// not be downloaded again.
const RETENTION: Duration = Duration::from_secs(600);
/// How long `wait_for_copies` waits for a second node to copy an image. The wait needs a limit, because the other nodes
/// may have no room for the image.
const COPY_TIMEOUT: Duration = Duration::from_secs(120);
const COPY_QUERY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct LayerReplicator {
    round: Option<Receiver<Result<(), Failure>>>,
    due: Instant,
    /// The error of the last round, if that round failed to fetch a layer or to repair an image.
    pub warning: Option<String>,
    /// The Linux images of which this node had all layers when it last looked.
    complete: BTreeSet<Digest>,
}

/// Starts a round of copying and deleting layers if one is due. `has_linux_service` says whether any service runs a
/// Linux image. The list of images in the configuration cannot tell that, because a service keeps running its image
/// after the image's name has been removed from the list.
pub(crate) fn reconcile(cx: &mut KernelContext, has_linux_service: bool) {
    let now = cx.now();
    let replicator = &mut cx.get_mut::<Containers>().replicator;
    if let Some(round) = replicator.round.take_if(|it| it.is_ready()) {
        replicator.warning = None;
        if let Some(Ok(Err(failure))) = round.try_recv() {
            replicator.warning = Some(failure.text);
            replicator.due = now + RETRY_AFTER;
        }
    }
    if replicator.round.is_some() || now < replicator.due {
        return;
    }
    replicator.due = now + ROUND_INTERVAL;
    let has_failed = replicator.warning.is_some();
    // Wait until the storage pool is mounted, because until then every layer seems to be missing.
    if !is_storage_ready(cx) {
        return;
    }
    if has_failed
        || has_linux_service
        || !layers::volume_names(cx).is_empty()
        || has_linux_image(cx)
        || layers::is_pool_read_only(cx)
    {
        let round = cx.start_task(LOAD_TIMEOUT, async |mut cx| run_round(&mut cx).await);
        cx.get_mut::<Containers>().replicator.round = Some(round);
    }
}

fn has_linux_image(cx: &KernelContext) -> bool {
    let mut images = cx.config.current().all::<ImageResource>();
    images.any(|(_, image)| image.has_layers)
}

async fn run_round(cx: &mut TaskContext) -> Result<(), Failure> {
    if !cx.with(|cx, _| cx.get::<Containers>().programs.is_listed) {
        // Ignore a failure to list this node's images. No layer is deleted as unused until the listing has succeeded,
        // and the next round tries again.
        let _ = program_files::list(cx).await;
    }
    layers::read_programs(cx).await;
    let mut result = Box::pin(layers::delete_blocking(cx)).await;
    layers::collect(cx, RETENTION).await;
    cx.with(|cx, _| update_complete(cx));

    for digest in cx.with(|cx, _| Containers::stored_programs(cx)) {
        let missing = cx.with(|cx, _| missing_layers(cx, &digest));
        if missing.is_empty() {
            continue;
        }
        let user = cx.with(|cx, _| images::owner(cx.config.current(), &digest));
        let name = format!("image {}", Hex(&digest[..SHORT_DIGEST_BYTES]));
        if let Err(why) = copy_layers(cx, &name, &missing, user).await {
            let failure = format!("this node lacks a layer of {name}: {}", why.text);
            result = result.and(Err(failure.into()));
        }
        cx.with(|cx, _| update_complete(cx));
    }
    result
}

fn update_complete(cx: &mut KernelContext) {
    let mut complete = BTreeSet::new();
    for (digest, blobs) in &cx.get::<Containers>().layers.of_program {
        if !blobs.is_empty() && blobs.iter().all(|it| layers::is_stored(cx, it)) {
            complete.insert(*digest);
        }
    }
    cx.get_mut::<Containers>().replicator.complete = complete;
}

pub(crate) fn has_layers(cx: &KernelContext, image: &Digest) -> bool {
    cx.get::<Containers>().replicator.complete.contains(image)
}

/// Waits until two nodes have all layers of each Linux image in `wanted`, so that the image survives the loss of one
/// node.
///
/// Returns `false` if `COPY_TIMEOUT` has passed first.
pub(crate) async fn wait_for_copies(cx: &mut TaskContext, wanted: &[(&str, Digest)]) -> bool {
    let mut are_copied = true;
    let deadline = cx.with(|cx, _| cx.now() + COPY_TIMEOUT);
    for &(name, digest) in wanted {
        while Box::pin(needs_copy(cx, digest)).await {
            if cx.with(|cx, _| cx.now()) >= deadline {
                cx.print_line(format_args!(
                    "warning: no second node has {name} yet; see status on the other nodes"
                ));
                are_copied = false;
                break;
            }
            cx.set_progress(format!("waiting for another node to copy {name}"));
            cx.sleep(ROUND_INTERVAL).await;
        }
    }
    are_copied
}

/// Whether fewer than two nodes have all layers of a Linux image. This sends a query to the other nodes, because their
/// periodic status reports list only the images that services use.
async fn needs_copy(cx: &mut TaskContext, digest: Digest) -> bool {
    let image = cx.with(|cx, _| images::image_with_digest(cx.config.current(), digest));
    let is_alone = cx.with(|cx, _| cx.get::<Cluster>().joined_nodes().is_empty());
    if is_alone || image.is_none_or(|it| !it.has_layers) {
        return false;
    }
    let wanted = 2 - usize::from(cx.with(|cx, _| has_layers(cx, &digest)));
    count_other_copies(cx, digest, wanted).await < wanted
}

/// Counts the other nodes that have all layers of an image, up to `wanted`.
pub(super) async fn count_other_copies(
    cx: &mut TaskContext,
    digest: Digest,
    wanted: usize,
) -> usize {
    let nodes = cx.with(|cx, _| cx.get::<Cluster>().joined_nodes());
    let mut copies = 0;
    let mut fetch = Fetch::new(
        FetchRequest::CompleteImage(digest),
        nodes,
        COPY_QUERY_TIMEOUT,
    );
    while copies < wanted && fetch.next_download(cx).await.is_some() {
        copies += 1;
    }
    copies
}

fn missing_layers(cx: &KernelContext, image: &Digest) -> Vec<Blob> {
    let known = cx.get::<Containers>().layers.of_program.get(image);
    let all = known.into_iter().flatten();
    all.filter(|it| !layers::is_stored(cx, it))
        .cloned()
        .collect()
}

/// Fetches the layers that this node lacks from other nodes.
pub(crate) async fn copy_layers(
    cx: &mut TaskContext,
    name: &str,
    wanted: &[Blob],
    user: Option<UserId>,
) -> Result<(), Failure> {
    let progress = ImageProgress::start(cx, format!("copying {name}"), wanted);
    for layer in wanted {
        let _lock = layers::lock(cx, &layers::volume_of(layer)).await;
        if cx.with(|cx, _| layers::is_stored(cx, layer)) {
            progress.advance(cx, layer.size);
        } else {
            copy_layer(cx, layer, user, &progress).await?;
        }
    }
    Ok(())
}

async fn copy_layer(
    cx: &mut TaskContext,
    layer: &Blob,
    user: Option<UserId>,
    progress: &ImageProgress,
) -> Result<(), Failure> {
    let mut result = Err(Failure::from(
        "no other node has sent it; see cluster peers, or pull it again",
    ));
    let mut partial: Option<LayerWriter> = None;
    let mut failed_nodes = Vec::new();
    let mut deadline = Instant::ZERO;

    while result.is_err() {
        let mut nodes = cx.with(|cx, _| cx.get::<Cluster>().joined_nodes());
        nodes.retain(|it| !failed_nodes.contains(it));
        let offset = partial.as_ref().map_or(0, |it| it.written);
        let request = FetchRequest::Layer {
            digest: layer.digest,
            size: layer.size,
            offset,
        };
        let mut fetch = Fetch::new(request, nodes, BUSY_TIMEOUT);
        let Some(mut download) = fetch.next_download(cx).await else {
            if offset == 0 || cx.with(|cx, _| cx.now()) >= deadline {
                break;
            }
            cx.sleep(ROUND_INTERVAL).await;
            continue;
        };

        let mut writer = match partial.take() {
            Some(writer) => writer,
            None => LayerWriter::create(cx, layer.size, user).await?,
        };
        result = receive(cx, &mut download, &mut writer, progress).await;

        // Ask the same node again only if its transfer broke off after delivering new bytes. Each pass of the loop thus
        // either makes progress or rules out a node, so the loop ends.
        if download.has_failed && writer.written > offset {
            deadline = cx.with(|cx, _| cx.now() + RESUME_TIMEOUT);
        } else {
            failed_nodes.push(download.node);
        }
        if download.has_failed {
            partial = Some(writer);
        } else if result.is_ok() {
            result = writer.commit(cx, layer).await;
        }
    }
    result
}

async fn receive(
    cx: &mut TaskContext,
    download: &mut Download,
    writer: &mut LayerWriter,
    progress: &ImageProgress,
) -> Result<(), Failure> {
    loop {
        let chunk = download.read(cx).await?;
        if chunk.is_empty() {
            return Ok(());
        }
        writer.write(cx, &chunk).await?;
        progress.advance(cx, chunk.len() as u64);
    }
}

pub(crate) async fn upload_layer(
    cx: &mut TaskContext,
    upload: &mut Upload,
    digest: Digest,
    size: u64,
    offset: u64,
) -> Result<(), Failure> {
    let layer = Blob { digest, size };
    if !cx.with(|cx, _| layers::is_stored(cx, &layer)) {
        return Ok(());
    }
    let header = FileHeader {
        digest,
        size: size.saturating_sub(offset) as usize,
    };
    let send = async |cx: &mut TaskContext, chunk: &[u8]| upload.write(cx, header, chunk).await;
    layers::read(cx, &layer, offset, send).await
}
