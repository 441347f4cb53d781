//! Stores an archive of `docker save` or `export` while it arrives.
//!
//! Limits: `ENTRIES_MAX` files. Only JSON files stay in memory, up to `DOCUMENTS_BYTES_MAX`.

use super::archive::{ArchiveIndex, ArchivedImage, HEADER_BYTES, INVALID, TarEntryKind, TarHeader};
use super::image::LinuxImage;
use super::layers::{self, LayerWriter, NameGuard};
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::{ConfigChange, Failure, TaskContext};
use crate::workloads::containers::Containers;
use crate::workloads::containers::image_name::ImageName;
use crate::workloads::containers::images::{Image, store_image};
use crate::workloads::containers::pull::{Blob, LAYERS_MAX, MANIFEST_BYTES_MAX};
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, sha256};
use rayos_base::subject::UserId;
use rayos_fat::files::append_chunk;
use serde::de::IgnoredAny;

const ENTRIES_MAX: usize = 8 * LAYERS_MAX;
const DOCUMENTS_BYTES_MAX: usize = 4 * MANIFEST_BYTES_MAX;
/// A document fits into one chunk.
const CHUNK_BYTES: u64 = MANIFEST_BYTES_MAX as u64;
const TOO_LARGE: &str = "the archive has too many files; give docker save one NAME:TAG";
const IMPORT_BYTES_MAX: u64 = 16 << 30;
const NO_TAR: &str = "invalid archive; expected an uncompressed tar file of up to 16 GiB";

/// What comes next in an archive.
#[derive(Default)]
enum Expected {
    #[default]
    Header,
    /// The first chunk of a file.
    File {
        path: String,
        size: u64,
    },
    /// A further chunk.
    Layer {
        path: String,
        size: u64,
        writer: Box<LayerWriter>,
    },
    Ignored(u64),
    End,
}

#[derive(Default)]
pub(crate) struct ArchiveLoader {
    user: Option<UserId>,
    expected: Expected,
    /// What has arrived of that.
    input: Vec<u8>,
    entry_count: usize,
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
    let mut loader = ArchiveLoader::new(cx, user).await;
    while let Some(bytes) = cx.read_stdin().await? {
        loader.write(cx, &bytes).await?;
    }
    let images = loader.images()?;
    let [image] = &images[..] else {
        return Err(
            "the archive must have exactly one image; give docker save one NAME:TAG".into(),
        );
    };
    Box::pin(image.store(cx, change, name, user)).await
}

fn padding(size: u64) -> u64 {
    size.next_multiple_of(HEADER_BYTES as u64) - size
}

impl ArchiveLoader {
    pub(crate) async fn new(cx: &mut TaskContext, user: Option<UserId>) -> Self {
        cx.wait_until(is_storage_ready).await;
        Self {
            user,
            ..Self::default()
        }
    }

    pub(crate) async fn write(
        &mut self,
        cx: &mut TaskContext,
        mut bytes: &[u8],
    ) -> Result<(), Failure> {
        loop {
            let wanted = match &self.expected {
                Expected::Header => HEADER_BYTES as u64,
                Expected::File { size, .. } | Expected::Ignored(size) => *size,
                Expected::Layer { size, writer, .. } => size - writer.written,
                // Padding may follow, and its sender must not get a broken pipe.
                Expected::End => return Ok(()),
            };
            let missing = wanted.min(CHUNK_BYTES) as usize - self.input.len();
            let (taken, rest) = bytes.split_at(missing.min(bytes.len()));
            self.input.extend_from_slice(taken);
            if taken.len() < missing {
                return Ok(());
            }
            bytes = rest;
            let chunk = core::mem::take(&mut self.input);
            self.expected = match core::mem::take(&mut self.expected) {
                Expected::Header => self.on_header(&chunk)?,
                Expected::File { path, size } => self.on_file(cx, path, size, chunk).await?,
                Expected::Layer { path, size, writer } => {
                    self.on_layer(cx, path, size, writer, &chunk).await?
                }
                Expected::Ignored(_) | Expected::End => Expected::Header,
            };
        }
    }

    fn on_header(&mut self, header: &[u8]) -> Result<Expected, &'static str> {
        if header.iter().all(|byte| *byte == 0) {
            return Ok(Expected::End);
        }
        self.entry_count += 1;
        if self.entry_count > ENTRIES_MAX {
            return Err(TOO_LARGE);
        }
        let TarHeader { path, size, kind } = TarHeader::parse(header).ok_or(INVALID)?;
        match kind {
            TarEntryKind::File if size > 0 => return Ok(Expected::File { path, size }),
            TarEntryKind::Link(target) => {
                self.index.links.insert(path, target);
            }
            _ => {}
        }
        if size > CHUNK_BYTES {
            return Err(INVALID);
        }
        Ok(Expected::Ignored(size + padding(size)))
    }

    /// The manifest comes last, so whatever is not JSON is stored as a layer. Those that it does not name are collected.
    async fn on_file(
        &mut self,
        cx: &mut TaskContext,
        path: String,
        size: u64,
        chunk: Vec<u8>,
    ) -> Result<Expected, Failure> {
        if size <= CHUNK_BYTES && serde_json::from_slice::<IgnoredAny>(&chunk).is_ok() {
            self.documents_bytes += chunk.len();
            if self.documents_bytes > DOCUMENTS_BYTES_MAX {
                return Err(TOO_LARGE.into());
            }
            self.index.documents.insert(path, chunk);
            return Ok(Expected::Ignored(padding(size)));
        }
        if self.pins.len() == LAYERS_MAX {
            return Err(TOO_LARGE.into());
        }
        let writer = Box::new(LayerWriter::create(cx, size, self.user).await?);
        self.on_layer(cx, path, size, writer, &chunk).await
    }

    async fn on_layer(
        &mut self,
        cx: &mut TaskContext,
        path: String,
        size: u64,
        mut writer: Box<LayerWriter>,
        chunk: &[u8],
    ) -> Result<Expected, Failure> {
        writer.write(cx, chunk).await?;
        if writer.written < size {
            return Ok(Expected::Layer { path, size, writer });
        }
        let (layer, pin) = commit_layer(cx, *writer).await?;
        self.pins.push(pin);
        self.index.layers.insert(path, layer);
        Ok(Expected::Ignored(padding(size)))
    }

    pub(crate) fn images(&self) -> Result<Vec<ArchivedImage<'_>>, &'static str> {
        match self.expected {
            Expected::End => self.index.images(),
            _ => Err("the archive is truncated"),
        }
    }
}

async fn commit_layer(
    cx: &mut TaskContext,
    writer: LayerWriter,
) -> Result<(Blob, NameGuard), Failure> {
    let layer = writer.blob();
    let pin = layers::pin(cx, &layer);
    let _lock = layers::lock(cx, &layers::volume_of(&layer)).await;
    if !cx.with(|cx, _| layers::is_stored(cx, &layer)) {
        writer.commit(cx, &layer).await?;
    }
    Ok((layer, pin))
}

impl ArchivedImage<'_> {
    /// Returns the layer that is a WebAssembly program, as in a registry's artefact.
    async fn module(&self, cx: &mut TaskContext) -> Result<Option<&Blob>, Failure> {
        let [layer] = &self.layers[..] else {
            return Ok(None);
        };
        let start = layers::read_chunk(cx, layer, 0).await?;
        Ok(start.starts_with(b"\0asm").then_some(layer))
    }

    pub(crate) async fn id(&self, cx: &mut TaskContext) -> Result<Digest, Failure> {
        let module = self.module(cx).await?;
        Ok(module.map_or_else(|| sha256(&[self.config]), |it| it.digest))
    }

    pub(crate) async fn store(
        &self,
        cx: &mut TaskContext,
        change: &ConfigChange,
        name: ImageName,
        user: Option<UserId>,
    ) -> Result<Image, Failure> {
        let Some(module) = self.module(cx).await? else {
            let image = LinuxImage::new(self.config, self.layers.clone())?;
            return image.store(cx, change, name, user, None).await;
        };
        let bytes_max = cx.with(|cx, _| Containers::program_bytes_max(cx));
        let size = module.size as usize;
        let mut bytes = Vec::new();
        while bytes.len() < size {
            let chunk = layers::read_chunk(cx, module, bytes.len() as u64).await?;
            append_chunk(&mut bytes, chunk, size, bytes_max)?;
        }
        store_image(cx, change, name, bytes, None).await
    }
}

/// Stores a tar file of unknown length as a layer.
pub(crate) struct LayerImport {
    writer: LayerWriter,
    header: Vec<u8>,
}

impl LayerImport {
    pub(crate) async fn new(cx: &mut TaskContext, user: Option<UserId>) -> Result<Self, Failure> {
        cx.wait_until(is_storage_ready).await;
        let writer = LayerWriter::with_capacity(cx, IMPORT_BYTES_MAX, user).await?;
        Ok(Self {
            writer,
            header: Vec::new(),
        })
    }

    pub(crate) async fn write(
        &mut self,
        cx: &mut TaskContext,
        bytes: &[u8],
    ) -> Result<(), Failure> {
        if self.writer.written + bytes.len() as u64 > IMPORT_BYTES_MAX {
            return Err(NO_TAR.into());
        }
        let missing = HEADER_BYTES - self.header.len();
        self.header.extend(bytes.iter().take(missing));
        self.writer.write(cx, bytes).await
    }

    pub(crate) async fn finish(self, cx: &mut TaskContext) -> Result<(Blob, NameGuard), Failure> {
        // The configuration needs the digest of the uncompressed layer.
        TarHeader::parse(&self.header).ok_or(NO_TAR)?;
        commit_layer(cx, self.writer).await
    }
}
