//! Copies a disk image from a URL or a file to a volume.
//!
//! A qcow2 image cannot be unpacked as a stream. So the image file is first *staged*: copied to a temporary volume,
//! where its digest and its tables are checked. The image is then unpacked to a second temporary volume, which becomes
//! the target volume once it is complete.

use super::rollback::{ImportRollback, StagedVolume};
use crate::clients::commands::{check_capability, invalid_argument};
use crate::clients::download::{check_fetch, stream_body};
use crate::storage::Storage;
use crate::storage::commands::files::{is_storage_ready, stream_chunks};
use crate::storage::volume_client::{
    self, CHUNK_BLOCKS, CHUNK_BYTES, SizedVolume, VolumeTransfer, VolumeTransferResult, WRITE,
};
use crate::subsystem::{Call, CommandOutcome, CommandResult, Failure, KernelContext, TaskContext};
use crate::workloads::vm::guest::{
    COPY_TIMEOUT, next_tick, read_chunk, submit_transfer, transfer, with_guests,
};
use crate::workloads::vm::settings::parse_name;
use crate::workloads::vm::{Guests, Lookup};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_base::capability::Capability;
use rayos_base::digest::{Digest, Hasher, Hex};
use rayos_base::job::JobOptions;
use rayos_base::oneshot::Receiver;
use rayos_base::report::{ByteCount, Report};
use rayos_base::time::Duration;
use rayos_http::Url;
use rayos_vmm::image::{HEADER_BYTES, IMAGE_BYTES_MAX, ImageExtent, ImageMap};
use rayos_volumes::{BLOCK_BYTES, VolumeName, VolumeOperation, VolumeOwner};

const INFLATE: JobOptions = JobOptions::long_running(Duration::from_millis(10));
/// How many bytes of the image one job decompresses. If a single qcow2 cluster is larger, a job decompresses one
/// cluster.
const BATCH_BYTES: u64 = 1 << 20;
const WRITES_IN_FLIGHT_MAX: usize = 8;

pub(super) enum DiskImageSource {
    Url(Box<Url>),
    File(String),
}

impl DiskImageSource {
    pub(super) fn parse(word: &str, call: &Call, cx: &mut KernelContext) -> Result<Self, Failure> {
        if !super::is_url(word) {
            return Ok(Self::File(word.into()));
        }
        let url = Url::parse(word).map_err(|reason| invalid_argument(word, reason))?;
        check_capability(Capability::Net, call.subject, cx)
            .ok_or("a download needs the capability NET; see cap list")?;
        Ok(Self::Url(url.into()))
    }
}

pub(crate) fn import(call: &Call, kernel: &mut KernelContext, _: &mut Report) -> CommandResult {
    let name = String::from(call.text(1).unwrap_or_default());
    let source = DiskImageSource::parse(call.text(0).unwrap_or_default(), call, kernel)?;
    let work = async move |cx: &mut TaskContext, rollback: &ImportRollback| {
        let mut image = StagedImage::fetch(cx, rollback, source, None).await?;
        let bytes = image.map.disk_bytes;

        let find = |cx: &mut TaskContext| {
            cx.with(|kernel, _| volume_client::find(kernel, VolumeOwner::Users, &name))
        };
        let target = find(cx).ok();
        if target.is_some_and(|it| it.id.is_distributed()) {
            // A distributed volume (one that is replicated across nodes) cannot be replaced by a temporary volume, so
            // it is overwritten in place. First decode the whole image without writing, so that a damaged image fails
            // before the volume's contents are destroyed.
            image.copy_to(cx, None).await?;
            let volume = find(cx)?;
            check_unused(cx, volume)?;
            let volume = clear(cx, volume, bytes).await?;
            image.unpack(cx, volume).await?;
        } else if let Some(target) = target {
            check_unused(cx, target)?;
            let name = VolumeName::truncated(&name);
            let staged = rollback.copy_volume(cx, name.clone()).await?;
            let part = clear(cx, staged.volume, bytes).await?;
            image.unpack(cx, part).await?;
            cx.wait_until(|kernel| kernel.get::<Storage>().volumes.can_submit_change())
                .await;
            // Check again, because a VM that uses the volume may have started in the meantime.
            check_unused(cx, target)?;
            staged.replace(cx, name).await?;
        } else {
            let name = parse_name(&name)?;
            // Check the name now, so that a conflict is reported before the slow unpacking.
            cx.with(|kernel, _| {
                kernel
                    .get::<Storage>()
                    .volumes
                    .check_new_name(VolumeOwner::Users, &name)
            })?;
            let staged = rollback.create_volume(cx, bytes).await?;
            image.unpack(cx, staged.volume).await?;
            rollback.publish(cx, staged, &name).await?;
        }

        cx.print_line(format_args!("wrote {bytes} bytes to volume {name}"));
        Ok(())
    };

    let user = kernel.charged_user(call.subject);
    Ok(CommandOutcome::wait(COPY_TIMEOUT, async move |mut cx| {
        ImportRollback::run(&mut cx, user, work).await
    }))
}

fn check_unused(cx: &mut TaskContext, volume: SizedVolume) -> Result<(), Failure> {
    let is_used = cx.with(|kernel, _| {
        let mut disks = kernel.get::<Guests>().running().flat_map(|it| &it.disks);
        disks.any(|it| it.volume.id == volume.id)
    });
    if is_used {
        return Err("the volume is the disk of a running machine; stop the machine first".into());
    }
    Ok(())
}

/// Zeroes the first `bytes` of a volume, and returns that part.
async fn clear(
    cx: &mut TaskContext,
    volume: SizedVolume,
    bytes: u64,
) -> Result<SizedVolume, Failure> {
    let capacity = volume.blocks * BLOCK_BYTES as u64;
    if bytes > capacity {
        return Err(format_args!(
            "the image is larger than the volume: {bytes} bytes, not {capacity}"
        )
        .into());
    }
    let blocks = bytes.div_ceil(BLOCK_BYTES as u64);
    let part = SizedVolume { blocks, ..volume };
    let request = VolumeTransfer::new(part.id, VolumeOperation::Discard, &(0..blocks));
    transfer(cx, request, &[]).await?;
    Ok(part)
}

pub(super) struct StagedImage {
    staged: StagedVolume,
    file: ChunkCursor,
    pub map: ImageMap,
}

impl StagedImage {
    pub(super) async fn fetch(
        cx: &mut TaskContext,
        rollback: &ImportRollback,
        source: DiskImageSource,
        expected: Option<Digest>,
    ) -> Result<Self, Failure> {
        cx.wait_until(is_storage_ready).await;
        let staged = rollback.create_volume(cx, IMAGE_BYTES_MAX).await?;
        let mut file = ChunkCursor::new(staged.volume);

        let mut bytes = 0;
        let mut hasher = expected.map(|_| Hasher::default());
        let append = async |cx: &mut TaskContext, data: &[u8]| {
            if let Some(hasher) = &mut hasher {
                hasher.update(data);
            }
            file.write(cx, bytes, data).await?;
            bytes += data.len() as u64;
            file.finish_writes().await
        };
        match source {
            DiskImageSource::Url(url) => {
                let fetch = cx.with(|cx, _| Box::new(rayos_http::Fetch::new(cx.now(), *url)));
                let fetch = stream_body(cx, fetch, 0, None, append).await?;
                check_fetch(&fetch)?
            }
            DiskImageSource::File(path) => stream_chunks(cx, &path, append).await?,
        }

        if let Some(digest) = hasher.map(Hasher::finish)
            && Some(digest) != expected
        {
            return Err(
                format_args!("the image does not match --sha256; it has {}", Hex(&digest)).into(),
            );
        }

        file.flush(cx).await?;
        let map = ImageMap::new(&file.read(cx, 0..HEADER_BYTES).await?, bytes)?;
        let mut image = Self { staged, file, map };
        image.check(cx).await?;
        Ok(image)
    }

    /// Reads all of the image's qcow2 tables to check them. Also fails if the heap is too small to decompress a
    /// cluster, or if the compressed clusters would unpack to more than the storage pool has free.
    async fn check(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        let spare_bytes = cx.with(|kernel, _| kernel.spare_heap_bytes()) as u64;
        // Decompression needs three times a cluster's size on the heap: once for the output, and twice for the input,
        // because qcow2 allows compressed data to be twice as large as its cluster.
        if 3 * self.map.cluster_bytes.max(BATCH_BYTES) > spare_bytes {
            return Err("the node's heap has no room for the image's clusters; see mem".into());
        }
        let mut map = self.map.clone();
        let mut inflated = 0;
        while let Some(range) = map.next_read() {
            let extents = map.on_read(&self.file.read(cx, range).await?)?;
            let compressed = extents.iter().filter(|it| it.is_compressed()).count();
            inflated += compressed as u64 * map.cluster_bytes;
            next_tick(cx, Duration::ZERO).await?;
        }
        let free = cx.with(|kernel, _| kernel.get::<Storage>().volumes.view().free_bytes);
        if inflated > free {
            let inflated = ByteCount(inflated);
            let free = ByteCount(free);
            return Err(format_args!(
                "the image unpacks to {inflated}, but the pool has {free} free"
            )
            .into());
        }
        Ok(())
    }

    async fn decode(
        &mut self,
        cx: &mut TaskContext,
        extents: &[ImageExtent],
    ) -> Result<Vec<Vec<u8>>, Failure> {
        let mut stored = Vec::new();
        for extent in extents {
            stored.push((
                extent.clone(),
                self.file.read(cx, extent.file.clone()).await?,
            ));
        }
        let decoded = stored.into_iter().map(|(extent, data)| extent.decode(data));
        cx.wait_until(|kernel| kernel.jobs.has_capacity()).await;
        let job = cx
            .with(|kernel, _| kernel.start_job(INFLATE, || decoded.collect::<Result<Vec<_>, _>>()));
        Ok(job?.await??)
    }

    /// Writes the image's contents to `volume`, which must read as zeros, and deletes the staged image.
    pub(super) async fn unpack(
        mut self,
        cx: &mut TaskContext,
        volume: SizedVolume,
    ) -> Result<(), Failure> {
        let mut disk = ChunkCursor::new(volume);
        self.copy_to(cx, Some(&mut disk)).await?;
        disk.flush(cx).await?;
        self.staged.delete(cx).await
    }

    /// Decodes all extents of the image, and writes them to `disk`. Without a disk, only checks that they decode.
    async fn copy_to(
        &mut self,
        cx: &mut TaskContext,
        mut disk: Option<&mut ChunkCursor>,
    ) -> Result<(), Failure> {
        let mut map = self.map.clone();
        while let Some(range) = map.next_read() {
            let extents = map.on_read(&self.file.read(cx, range).await?)?;
            let batch_extents = BATCH_BYTES.div_ceil(map.cluster_bytes.max(1)) as usize;
            for batch in extents.chunks(batch_extents) {
                let decoded = self.decode(cx, batch).await?;
                let Some(disk) = &mut disk else { continue };
                for (extent, data) in batch.iter().zip(decoded) {
                    disk.write(cx, extent.disk.start, &data).await?;
                }
                disk.finish_writes().await?;
            }
            next_tick(cx, Duration::ZERO).await?;
        }
        Ok(())
    }
}

/// Reads and writes a volume at byte offsets. It buffers one *chunk*, a piece of the volume of `CHUNK_BYTES`. The
/// caller must write at ascending offsets, and call `flush` before the first read.
pub(crate) struct ChunkCursor {
    volume: SizedVolume,
    /// The number of the chunk that `bytes` holds. It has no meaning while `bytes` is empty.
    number: u64,
    bytes: Vec<u8>,
    writes: Vec<Receiver<VolumeTransferResult>>,
}

impl ChunkCursor {
    pub(crate) const fn new(volume: SizedVolume) -> Self {
        Self {
            volume,
            number: 0,
            bytes: Vec::new(),
            writes: Vec::new(),
        }
    }

    pub(crate) async fn read(
        &mut self,
        cx: &mut TaskContext,
        range: Range<u64>,
    ) -> Result<Vec<u8>, Failure> {
        let mut data = Vec::with_capacity((range.end - range.start) as usize);
        for (number, part) in chunk_parts(range) {
            if number != self.number || self.bytes.is_empty() {
                self.bytes = read_chunk(cx, self.volume, number).await?.bytes().into();
                self.number = number;
            }
            data.extend_from_slice(&self.bytes[part]);
        }
        Ok(data)
    }

    pub(crate) async fn write(
        &mut self,
        cx: &mut TaskContext,
        at: u64,
        mut data: &[u8],
    ) -> Result<(), Failure> {
        for (number, part) in chunk_parts(at..at + data.len() as u64) {
            if number != self.number {
                self.write_back(cx).await?;
                self.number = number;
            }
            self.bytes.resize(part.start, 0);
            self.bytes.extend_from_slice(&data[..part.len()]);
            data = &data[part.len()..];
        }
        Ok(())
    }

    /// Starts writing the buffered chunk to the volume, and empties the buffer. Blocks of zeros at the start and at the
    /// end of the chunk are not written.
    async fn write_back(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.bytes
            .resize(self.bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        let blocks = self.bytes.as_chunks::<BLOCK_BYTES>().0;
        let has_data =
            |block: &[u8; BLOCK_BYTES]| block.as_chunks().0.iter().any(|it| *it != [0; 16]);
        if let Some(first) = blocks.iter().position(has_data)
            && let Some(last) = blocks.iter().rposition(has_data)
        {
            let start = self.number * CHUNK_BLOCKS + first as u64;
            let end = self.number * CHUNK_BLOCKS + last as u64 + 1;
            let request = VolumeTransfer::new(self.volume.id, WRITE, &(start..end));
            let has_capacity = with_guests(cx, |it, kernel| it.volume_client.has_capacity(kernel));
            if !has_capacity || self.writes.len() == WRITES_IN_FLIGHT_MAX {
                self.finish_writes().await?;
            }
            let data = &self.bytes[first * BLOCK_BYTES..];
            self.writes.push(submit_transfer(cx, request, data).await?);
        }
        self.bytes.clear();
        Ok(())
    }

    /// Waits until all started writes have completed. Call this before waiting for anything else, such as the network.
    /// Until then, each write holds one of the I/O buffers that the disks of all VMs share.
    pub(crate) async fn finish_writes(&mut self) -> Result<(), Failure> {
        for write in self.writes.drain(..) {
            write.await??;
        }
        Ok(())
    }

    pub(crate) async fn flush(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        self.write_back(cx).await?;
        self.finish_writes().await?;
        transfer(cx, VolumeTransfer::flush(self.volume.id), &[])
            .await
            .map(drop)
    }
}

/// Splits a range of bytes into chunk numbers and the ranges within those chunks.
fn chunk_parts(range: Range<u64>) -> impl Iterator<Item = (u64, Range<usize>)> {
    let size = CHUNK_BYTES as u64;
    (range.start / size..range.end.div_ceil(size)).map(move |number| {
        let within = |at: u64| at.saturating_sub(number * size).min(size) as usize;
        (number, within(range.start)..within(range.end))
    })
}
