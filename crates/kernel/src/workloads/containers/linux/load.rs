//! Stores an archive of `docker save` while it arrives on the standard input.
//!
//! Limits: `ENTRIES_MAX` files. Only JSON files stay in memory, up to `DOCUMENTS_BYTES_MAX`.

use super::archive::{ArchiveIndex, HEADER_BYTES, INVALID, TarEntryKind, TarHeader};
use super::image::{ImageProcess, LinuxImage};
use super::layers::{self, LayerWriter, NameGuard};
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::{ConfigChange, Failure, TaskContext};
use crate::workloads::containers::images::{Image, ImageName};
use crate::workloads::containers::pull::{LAYERS_MAX, MANIFEST_BYTES_MAX};
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::subject::UserId;
use serde::de::IgnoredAny;

const ENTRIES_MAX: usize = 8 * LAYERS_MAX;
const DOCUMENTS_BYTES_MAX: usize = 4 * MANIFEST_BYTES_MAX;
/// A document fits into one chunk.
const CHUNK_BYTES: u64 = MANIFEST_BYTES_MAX as u64;
const TOO_LARGE: &str = "the archive has too many files; give docker save one NAME:TAG";

#[derive(Default)]
struct ArchiveLoader {
    user: Option<UserId>,
    /// What has been taken from the standard input, and how much of that has been read.
    input: Vec<u8>,
    position: usize,
    index: ArchiveIndex,
    documents_bytes: usize,
    pins: Vec<NameGuard>,
}

/// Looks at the standard input without consuming it.
pub(crate) async fn is_archive(cx: &mut TaskContext) -> Result<bool, Failure> {
    let pipe = cx.pipe()?;
    let start = cx.poll_each_tick(|_| {
        let pipe = pipe.borrow();
        let has_arrived = pipe.input.len() >= HEADER_BYTES || pipe.has_input_ended;
        has_arrived.then(|| Vec::from_iter(pipe.input.iter().copied().take(HEADER_BYTES)))
    });
    Ok(TarHeader::parse(&start.await).is_some())
}

pub(crate) async fn load_archive(
    cx: &mut TaskContext,
    change: &ConfigChange,
    name: ImageName,
    user: Option<UserId>,
) -> Result<Image, Failure> {
    cx.wait_until(is_storage_ready).await;
    let mut loader = ArchiveLoader {
        user,
        ..ArchiveLoader::default()
    };
    loader.read_entries(cx).await?;
    // Padding may follow, and its sender must not get a broken pipe.
    while cx.read_stdin().await?.is_some() {}
    let (config, layers) = loader.index.image()?;
    let image = LinuxImage {
        repository: String::new(),
        secret: None,
        layers,
        process: ImageProcess::parse(config)?,
    };
    image.store(cx, change, name, config, user, None).await
}

impl ArchiveLoader {
    async fn read_entries(&mut self, cx: &mut TaskContext) -> Result<(), Failure> {
        for _ in 0..ENTRIES_MAX {
            let header = self.read_exact(cx, HEADER_BYTES as u64).await?;
            if header.iter().all(|byte| *byte == 0) {
                return Ok(());
            }
            let TarHeader { path, size, kind } = TarHeader::parse(&header).ok_or(INVALID)?;
            let mut unread = size.next_multiple_of(HEADER_BYTES as u64);
            match kind {
                TarEntryKind::File if size > 0 => {
                    self.read_file(cx, path, size).await?;
                    unread -= size;
                }
                TarEntryKind::Link(target) => {
                    self.index.links.insert(path, target);
                }
                _ => {}
            }
            if unread > CHUNK_BYTES {
                return Err(INVALID.into());
            }
            self.read_exact(cx, unread).await?;
        }
        Err(TOO_LARGE.into())
    }

    /// The manifest comes last, so whatever is not JSON is stored as a layer. Those that it does not name are collected.
    async fn read_file(
        &mut self,
        cx: &mut TaskContext,
        path: String,
        size: u64,
    ) -> Result<(), Failure> {
        let mut chunk = self.read_exact(cx, size.min(CHUNK_BYTES)).await?;
        if size <= CHUNK_BYTES && serde_json::from_slice::<IgnoredAny>(&chunk).is_ok() {
            self.documents_bytes += chunk.len();
            if self.documents_bytes > DOCUMENTS_BYTES_MAX {
                return Err(TOO_LARGE.into());
            }
            self.index.documents.insert(path, chunk);
            return Ok(());
        }
        if self.pins.len() == LAYERS_MAX {
            return Err(TOO_LARGE.into());
        }
        let mut writer = LayerWriter::create(cx, size, self.user).await?;
        while !chunk.is_empty() {
            writer.write(cx, &chunk).await?;
            chunk = self
                .read_exact(cx, CHUNK_BYTES.min(size - writer.written))
                .await?;
        }
        let layer = writer.blob();
        self.pins.push(layers::pin(cx, &layer));
        let _lock = layers::lock(cx, &layers::volume_of(&layer)).await;
        if !cx.with(|cx, _| layers::is_stored(cx, &layer)) {
            writer.commit(cx, &layer).await?;
        }
        self.index.layers.insert(path, layer);
        Ok(())
    }

    async fn read_exact(&mut self, cx: &mut TaskContext, count: u64) -> Result<Vec<u8>, Failure> {
        let count = count as usize;
        let mut bytes = Vec::with_capacity(count);
        while bytes.len() < count {
            if self.position == self.input.len() {
                self.input = cx.read_stdin().await?.ok_or("the archive is truncated")?;
                self.position = 0;
            }
            let end = self.input.len().min(self.position + count - bytes.len());
            bytes.extend_from_slice(&self.input[self.position..end]);
            self.position = end;
        }
        Ok(bytes)
    }
}
