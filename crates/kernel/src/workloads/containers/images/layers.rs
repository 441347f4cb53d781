//! The layers of Linux images on this node: one volume of the pool for each.
//!
//! Images share layers, and several tasks may download, copy or delete a layer at the same time. A layer is therefore
//! written to a *partial* volume with a random name, and *committed* by renaming that volume. Terms:
//!
//! - A *lock* on a volume's name gives one task the right to create or delete that volume.
//! - A layer is *collected* (deleted) when no image refers to it. A *pin* prevents that, for example during a pull.
//!
//! Limits: layers count towards a user's disk quota like any volume, and must leave an eighth of the pool free.
//! Invariant: a volume gets a layer's name only once it is durable, and that name is computed from what was written.

use super::linux_image::{LinuxImage, delete_unused_snapshots, snapshot_of};
use super::program_files;
use super::pull::Blob;
use super::replication;
use crate::storage::Storage;
use crate::storage::volume_client::{self, CHUNK_BYTES};
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::vm::sandbox::{RootDisk, change_pool};
use crate::workloads::vm::{ChunkCursor, change_volumes};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::rc::{Rc, Weak};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hasher, Hex, sha256};
use rayos_base::log::Level;
use rayos_base::subject::UserId;
use rayos_base::time::{Duration, Instant};
use rayos_volumes::{BLOCK_BYTES, VolumeChange, VolumeName, VolumeOwner};

const OWNER: VolumeOwner = VolumeOwner::Layers;
const LAYER_PREFIX: &str = "layer.";
const PARTIAL_PREFIX: &str = "partial.";
const POOL_RESERVE_DIVISOR: u64 = 8;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Spares a failing disk from reading the same gigabytes in each round.
const REREAD_INTERVAL: Duration = Duration::from_secs(3600);
const MISMATCH: &str = "it does not match the size and the SHA-256 digest in the manifest";

#[derive(Default)]
pub(crate) struct LayerStore {
    /// A cache of each image's list of layers, by the digest of the image's program file. `read_programs` fills it. The
    /// list of a WebAssembly image is empty.
    pub(super) of_program: BTreeMap<Digest, Vec<Blob>>,
    /// Docker's image ID for each Linux image in `of_program`, by the digest of the image's file.
    pub(crate) ids: BTreeMap<Digest, Digest>,
    /// The name of the secret with which nodes log in to the registry, for the images in `of_program` that have one.
    pub(crate) pull_secrets: BTreeMap<Digest, String>,
    /// The volumes of layers that must not be deleted, although no stored image may refer to them yet.
    pins: HeldNames,
    /// The tasks that hold or want a lock, oldest first. The first live entry with a name holds that lock.
    locks: Vec<(String, Weak<()>)>,
    unused_since: BTreeMap<String, Instant>,
    /// When `are_layers_readable` may read again after a failure.
    reread_at: Instant,
}

impl LayerStore {
    /// Drops the cached list of an image's layers. Call this after writing the image's program file: the file may
    /// replace a damaged copy, for which an empty list was cached.
    pub(crate) fn forget_program(&mut self, digest: &Digest) {
        self.of_program.remove(digest);
    }

    fn lock_holder(&self, name: &str) -> Option<NameGuard> {
        let mut tickets = self.locks.iter().filter(|(other, _)| other == name);
        tickets.find_map(|(_, ticket)| ticket.upgrade())
    }
}

/// Keeps a volume's name locked or pinned until the guard is dropped. A cancelled task thus releases its locks and pins
/// too.
pub(crate) type NameGuard = Rc<()>;

#[derive(Default)]
struct HeldNames {
    holders: BTreeMap<String, Weak<()>>,
    /// The number of names at which the released ones are removed next.
    sweep_count: usize,
}

impl HeldNames {
    fn contains(&self, name: &str) -> bool {
        let holders = self.holders.get(name);
        holders.is_some_and(|it| it.strong_count() > 0)
    }

    fn hold(&mut self, name: &str) -> NameGuard {
        if self.holders.len() >= self.sweep_count {
            self.holders.retain(|_, it| it.strong_count() > 0);
            self.sweep_count = 2 * self.holders.len();
        }

        let holders = self.holders.entry(name.into()).or_default();
        let guard = holders.upgrade().unwrap_or_default();
        *holders = Rc::downgrade(&guard);
        guard
    }
}

fn with_store<R>(cx: &mut TaskContext, work: impl FnOnce(&mut LayerStore) -> R) -> R {
    cx.with(|cx, _| work(&mut cx.get_mut::<Containers>().layers))
}

/// Returns the name of a layer's volume, which is a hash of the layer's digest and size. If an image's manifest gives
/// the right digest but a wrong size, the name therefore matches no stored layer.
pub(super) fn volume_of(layer: &Blob) -> String {
    let id = sha256(&[&layer.digest[..], &layer.size.to_le_bytes()[..]]);
    format!("{LAYER_PREFIX}{}", Hex(&id[..13]))
}

/// Whether this node has the layer. A damaged layer counts as missing, so that it is fetched again.
pub(super) fn is_stored(cx: &KernelContext, layer: &Blob) -> bool {
    let volumes = &cx.get::<Storage>().volumes;
    let volume = volumes.volume_named(OWNER, &volume_of(layer));
    layer.size == 0 || volume.is_ok_and(|it| !volumes.is_damaged(it))
}

/// Keeps a layer from being deleted as unused, until the guard is dropped.
pub(super) fn pin(cx: &mut TaskContext, layer: &Blob) -> NameGuard {
    with_store(cx, |store| store.pins.hold(&volume_of(layer)))
}

/// Waits for the lock with this name. Tasks get it in the order in which they have asked.
pub(crate) async fn lock(cx: &mut TaskContext, name: &str) -> NameGuard {
    let ticket = NameGuard::default();
    with_store(cx, |store| {
        store.locks.retain(|(_, it)| it.strong_count() > 0);
        store.locks.push((name.into(), Rc::downgrade(&ticket)));
    });

    let is_holder = |cx: &KernelContext| {
        let holder = cx.get::<Containers>().layers.lock_holder(name);
        holder.is_some_and(|it| Rc::ptr_eq(&it, &ticket))
    };
    while !cx.with(|cx, _| is_holder(cx)) {
        // Check again after `POLL_INTERVAL` at the latest, because dropping a guard wakes no task.
        cx.wait_at_most(POLL_INTERVAL, &is_holder).await;
    }
    ticket
}

async fn change_layers(cx: &mut TaskContext, change: VolumeChange) -> Result<(), Failure> {
    cx.wait_until(|it| it.get::<Storage>().volumes.can_submit_change())
        .await;
    change_volumes(cx, OWNER, change).await
}

fn check_room(cx: &KernelContext, bytes: u64) -> Result<(), Failure> {
    let volumes = &cx.get::<Storage>().volumes;
    let reserve_bytes = volumes.view().size_bytes / POOL_RESERVE_DIVISOR;
    if volumes.writable_blocks() * (BLOCK_BYTES as u64) < reserve_bytes + bytes {
        return Err("the pool has no room for the image; see storage status".into());
    }
    Ok(())
}

/// Writes a layer to a temporary volume. Unless `commit` is called, `collect` later deletes that volume.
pub(super) struct LayerWriter {
    volume: VolumeName,
    _pin: NameGuard,
    cursor: ChunkCursor,
    hasher: Hasher,
    size: u64,
    pub written: u64,
}

impl LayerWriter {
    pub(super) async fn create(
        cx: &mut TaskContext,
        size: u64,
        user: Option<UserId>,
    ) -> Result<Self, Failure> {
        cx.with(|cx, _| check_room(cx, size))?;
        // Check that the whole layer fits into the user's disk quota before writing any of it. Otherwise each attempt
        // to store an oversized layer would fill the quota before it fails, and leave no space for the user's running
        // containers.
        if let Some(user) = user {
            let blocks = size.div_ceil(BLOCK_BYTES as u64);
            cx.with(|cx, _| cx.get::<Storage>().volumes.check_share(user, blocks))?;
        }
        Self::with_capacity(cx, size, user).await
    }

    /// Creates a writer for a layer of up to `size` bytes. The volume is thin, so only what is written takes space.
    pub(super) async fn with_capacity(
        cx: &mut TaskContext,
        size: u64,
        user: Option<UserId>,
    ) -> Result<Self, Failure> {
        let id: [u8; 8] = cx.with(|cx, _| cx.random_bytes());
        let name = format!("{PARTIAL_PREFIX}{}", Hex(&id));
        let pin = with_store(cx, |store| store.pins.hold(&name));
        let bytes = size.next_multiple_of(BLOCK_BYTES as u64);
        change_layers(cx, volume_client::creation(&name, bytes, user)).await?;
        let volume = cx.with(|cx, _| volume_client::find(cx, OWNER, &name))?;
        Ok(Self {
            volume: VolumeName::truncated(&name),
            _pin: pin,
            cursor: ChunkCursor::new(volume),
            hasher: Hasher::default(),
            size,
            written: 0,
        })
    }

    pub(super) async fn write(
        &mut self,
        cx: &mut TaskContext,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        let count = bytes.len() as u64;
        if count > self.size - self.written {
            return Err(MISMATCH.into());
        }
        cx.with(|cx, _| check_room(cx, count))?;
        self.hasher.update(bytes);
        self.cursor.write(cx, self.written, bytes).await?;
        self.written += count;
        self.cursor.finish_writes().await
    }

    /// Returns the digest and the size of what has been written.
    pub(super) fn blob(&self) -> Blob {
        Blob {
            digest: self.hasher.clone().finish(),
            size: self.written,
        }
    }

    /// Verifies what was written, and stores it as `layer`. An existing copy is kept if it is intact, and replaced if
    /// it is damaged. The caller must hold the layer's lock.
    pub(super) async fn commit(
        mut self,
        cx: &mut TaskContext,
        layer: &Blob,
    ) -> Result<(), Failure> {
        if self.blob() != *layer {
            return Err(MISMATCH.into());
        }
        if cx.with(|cx, _| is_stored(cx, layer)) {
            return Ok(());
        }
        self.cursor.flush(cx).await?;
        let volume = self.volume.clone();
        let name = VolumeName::truncated(&volume_of(layer));
        if cx.with(|cx, _| volume_client::find(cx, OWNER, &name).is_ok()) {
            change_layers(cx, VolumeChange::Delete { name: name.clone() }).await?;
        }
        change_layers(cx, VolumeChange::Rename { volume, name }).await
    }
}

/// Reads a stored layer from the offset `start` to its end, and passes each chunk to `consume`.
pub(crate) async fn read(
    cx: &mut TaskContext,
    layer: &Blob,
    mut start: u64,
    mut consume: impl AsyncFnMut(&mut TaskContext, &[u8]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    while start < layer.size {
        let chunk = read_chunk(cx, layer, start).await?;
        consume(cx, &chunk).await?;
        start += chunk.len() as u64;
    }
    Ok(())
}

pub(super) async fn read_chunk(
    cx: &mut TaskContext,
    layer: &Blob,
    start: u64,
) -> Result<Vec<u8>, Failure> {
    let name = volume_of(layer);
    let volume = cx.with(|cx, _| volume_client::find(cx, OWNER, &name))?;
    let end = layer
        .size
        .min((start + 1).next_multiple_of(CHUNK_BYTES as u64));
    let chunk = ChunkCursor::new(volume).read(cx, start..end).await;
    chunk.map_err(|why| format!("{name}: {}", why.text).into())
}

/// Returns the volumes of complete and of partial layers.
pub(super) fn volume_names(cx: &KernelContext) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    cx.get::<Storage>()
        .volumes
        .visit_volumes(OWNER, &mut |volume| {
            let name = volume.name.as_str();
            if name.starts_with(LAYER_PREFIX) || name.starts_with(PARTIAL_PREFIX) {
                names.insert(String::from(name));
            }
        });
    names
}

/// Returns the digests of the program files that `read_programs` has yet to read. Large files are left out, because the
/// file of a Linux image is never larger than `LinuxImage::FILE_BYTES_MAX`.
fn unread_programs(cx: &KernelContext) -> Vec<Digest> {
    let Containers {
        programs, layers, ..
    } = cx.get::<Containers>();
    let stored = programs.stored.keys().copied();
    let small = stored.filter(|it| programs.size(it) <= Some(LinuxImage::FILE_BYTES_MAX));
    small
        .filter(|it| !layers.of_program.contains_key(it))
        .collect()
}

/// Reads the program files that are new on this node, and caches each image's list of layers, its ID and the name
/// of its secret. Drops the cached entries of files that are gone.
pub(crate) async fn read_programs(cx: &mut TaskContext) {
    for digest in cx.with(|cx, _| unread_programs(cx)) {
        let Ok(file) = program_files::read(cx, &digest, LinuxImage::FILE_BYTES_MAX as usize).await
        else {
            continue;
        };
        let image = file.as_deref().and_then(LinuxImage::decode);
        let intact = image.filter(|it| it.digest() == digest);
        if let Some(image) = &intact {
            with_store(cx, |store| store.ids.insert(digest, image.id()));
            if let Some(secret) = &image.secret {
                let name = String::from(secret.name());
                with_store(cx, |store| store.pull_secrets.insert(digest, name));
            }
        }
        let layers = intact.map(|it| it.layers).unwrap_or_default();
        with_store(cx, |store| store.of_program.insert(digest, layers));
    }
    cx.with(|cx, _| {
        let Containers {
            programs, layers, ..
        } = cx.get_mut::<Containers>();
        layers.of_program.retain(|it, _| programs.contains(it));
        layers.ids.retain(|it, _| programs.contains(it));
        layers.pull_secrets.retain(|it, _| programs.contains(it));
    });
}

/// Returns the total size of this node's images: their program files and their layers. A layer that several images
/// share counts once.
pub(crate) async fn stored_bytes(cx: &mut TaskContext) -> u64 {
    read_programs(cx).await;
    cx.with(|cx, _| {
        let Containers {
            programs, layers, ..
        } = cx.get::<Containers>();
        let mut sizes = BTreeMap::new();
        for layer in layers.of_program.values().flatten() {
            sizes.insert(layer.digest, layer.size);
        }
        let files = programs.stored.keys().filter_map(|it| programs.size(it));
        files.chain(sizes.into_values()).sum()
    })
}

/// Deletes abandoned partial layers, and the layers that no image on this node has referred to for `retention`.
pub(crate) async fn collect(cx: &mut TaskContext, retention: Duration) {
    if cx.with(|cx, _| volume_names(cx).is_empty()) {
        return;
    }
    read_programs(cx).await;
    while let Some(name) = cx.with(|cx, _| next_unused(cx, retention)) {
        if delete_layer(cx, &name).await.is_err() {
            // The next collection tries again.
            return;
        }
    }
}

async fn delete_layer(cx: &mut TaskContext, name: &str) -> Result<(), Failure> {
    let _lock = lock(cx, name).await;
    let name = VolumeName::truncated(name);
    change_layers(cx, VolumeChange::Delete { name }).await
}

pub(super) fn is_pool_read_only(cx: &KernelContext) -> bool {
    cx.get::<Storage>().volumes.view().lost_pages > 0
}

/// A part of an image whose damaged block map keeps the pool read-only. It must go before it can be replaced.
enum BlockingPart {
    /// The name of the layer's volume.
    Layer(String),
    /// The unpacked image.
    Snapshot,
}

/// Deletes the parts of images that keep the pool read-only, unless they are the only copy. Fails if an unpacked image
/// remains for that reason.
pub(super) async fn delete_blocking(cx: &mut TaskContext) -> Result<(), Failure> {
    if !cx.with(|cx, _| is_pool_read_only(cx)) {
        return Ok(());
    }

    // The pool blames a page that an unpacked image shares with a root disk on that disk. Leftovers would thus hide the
    // image's damage, and no container can start and clean them up.
    RootDisk::delete_unused(cx).await;
    delete_unused_snapshots(cx).await;

    read_programs(cx).await;
    while let Some((part, image)) = next_blocking(cx).await {
        match part {
            BlockingPart::Layer(name) => delete_layer(cx, &name).await?,
            BlockingPart::Snapshot => delete_damaged_snapshot(cx, &image).await?,
        }
    }

    let mut remaining = cx.with(|cx, _| blocking_parts(cx)).into_iter();
    match remaining.find(|(part, _)| matches!(part, BlockingPart::Snapshot)) {
        Some((_, image)) => Err(format!(
            "no node can read all layers of a damaged image; to give it up, run storage system delete containers {}",
            snapshot_of(&image)
        )
        .into()),
        None => Ok(()),
    }
}

/// Deletes an unpacked image. The root disks that are its clones keep their blocks, including those that they share.
async fn delete_damaged_snapshot(cx: &mut TaskContext, image: &Digest) -> Result<(), Failure> {
    let name = snapshot_of(image);
    let _lock = lock(cx, &name).await;
    change_pool(cx, VolumeChange::Delete { name: name.clone() }).await?;

    cx.with(|cx, _| {
        let text = format_args!("{name}: repaired; the image is unpacked again when it is needed");
        cx.write_log(Level::Info, "containers", text);
    });
    Ok(())
}

/// Returns a blocking part that this node can get again, and its image.
async fn next_blocking(cx: &mut TaskContext) -> Option<(BlockingPart, Digest)> {
    for (part, image) in cx.with(|cx, _| blocking_parts(cx)) {
        let has_other_copy = replication::count_other_copies(cx, image, 1).await > 0;
        let is_snapshot = matches!(part, BlockingPart::Snapshot);
        if has_other_copy || (is_snapshot && are_layers_readable(cx, &image).await) {
            return Some((part, image));
        }
    }
    None
}

/// Whether this node can unpack an image from its own layers. This reads them, because a disk that has lost a map page
/// may have bad sectors that nothing has met yet.
async fn are_layers_readable(cx: &mut TaskContext, image: &Digest) -> bool {
    let known = with_store(cx, |store| store.of_program.get(image).cloned());
    let layers = known.unwrap_or_default();
    if layers.is_empty() || !cx.with(|cx, _| layers.iter().all(|it| is_stored(cx, it))) {
        return false;
    }
    let now = cx.with(|cx, _| cx.now());
    if now < with_store(cx, |store| store.reread_at) {
        return false;
    }

    for layer in &layers {
        let discard = async |_: &mut TaskContext, _: &[u8]| Ok(());
        if read(cx, layer, 0, discard).await.is_err() {
            with_store(cx, |store| store.reread_at = now + REREAD_INTERVAL);
            return false;
        }
    }
    true
}

/// The parts that keep the pool read-only, each with an image that has it.
fn blocking_parts(cx: &KernelContext) -> Vec<(BlockingPart, Digest)> {
    let volumes = &cx.get::<Storage>().volumes;
    let mut blocking = Vec::new();
    if !is_pool_read_only(cx) {
        return blocking;
    }

    let snapshots = Vec::from_iter(volumes.blocking_snapshots(VolumeOwner::Containers));
    for (image, layers) in &cx.get::<Containers>().layers.of_program {
        for name in layers.iter().map(volume_of) {
            let volume = volumes.volume_named(OWNER, &name);
            if volume.is_ok_and(|it| volumes.has_damaged_map(it)) {
                blocking.push((BlockingPart::Layer(name), *image));
            }
        }
        if snapshots.contains(&&snapshot_of(image)) {
            blocking.push((BlockingPart::Snapshot, *image));
        }
    }
    blocking
}

fn next_unused(cx: &mut KernelContext, retention: Duration) -> Option<String> {
    let are_images_known =
        cx.get::<Containers>().programs.is_listed && unread_programs(cx).is_empty();
    if !are_images_known {
        return None;
    }
    let now = cx.now();
    let mut unused = volume_names(cx);
    let store = &mut cx.get_mut::<Containers>().layers;
    for layer in store.of_program.values().flatten() {
        unused.remove(&volume_of(layer));
    }
    unused.retain(|name| !store.pins.contains(name) && store.lock_holder(name).is_none());
    store.unused_since.retain(|name, _| unused.contains(name));
    for name in unused {
        let since = *store.unused_since.entry(name.clone()).or_insert(now);
        if name.starts_with(PARTIAL_PREFIX) || now >= since + retention {
            return Some(name);
        }
    }
    None
}
