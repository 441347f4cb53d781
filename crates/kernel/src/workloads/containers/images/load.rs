//! Stores an archive of `docker save` or `export` while it arrives.
//!
//! Limits: an archive has at most `LAYERS_MAX` layers, which go straight to disk. Only its JSON files stay in memory,
//! and together they may have up to `DOCUMENTS_BYTES_MAX` bytes.

use super::archive::{ArchiveIndex, ArchivedImage, HEADER_BYTES, TarHeader};
use super::image_name::ImageName;
use super::layers::{self, LayerWriter, NameGuard};
use super::linux_image::LinuxImage;
use super::pull::{Blob, LAYERS_MAX, MANIFEST_BYTES_MAX};
use super::scratch::{WASM_SIGNATURE, extract_program, program_layer};
use super::tar::{FileChunk, GZIP_SIGNATURE, TOO_LARGE, TarItem, TarReader};
use super::{Image, store_image};
use crate::storage::commands::files::is_storage_ready;
use crate::subsystem::{ConfigChange, Failure, TaskContext};
use crate::workloads::containers::Containers;
use crate::workloads::loading::run_job;
use alloc::boxed::Box;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, sha256};
use rayos_base::subject::UserId;
use rayos_fat::files::append_chunk;
use serde::de::IgnoredAny;

const DOCUMENTS_BYTES_MAX: usize = 4 * MANIFEST_BYTES_MAX;
const IMPORT_BYTES_MAX: u64 = 16 << 30;
const NO_TAR: &str = "invalid archive; expected an uncompressed tar file of up to 16 GiB";

#[derive(Default)]
pub(crate) struct ArchiveLoader {
    user: Option<UserId>,
    reader: TarReader,
    /// The layer that is arriving.
    writer: Option<LayerWriter>,
    index: ArchiveIndex,
    documents_bytes: usize,
    pins: Vec<NameGuard>,
}

/// Whether the standard input is a tar or gzip archive. This consumes none of the input.
pub(crate) async fn is_archive(cx: &mut TaskContext) -> Result<bool, Failure> {
    let pipe = cx.pipe()?;
    let start = cx.poll_each_tick(|_| {
        let pipe = pipe.borrow();
        let has_arrived = pipe.input.len() >= HEADER_BYTES || pipe.has_input_ended;
        has_arrived.then(|| Vec::from_iter(pipe.input.iter().copied().take(HEADER_BYTES)))
    });
    let start = start.await;
    Ok(start.starts_with(GZIP_SIGNATURE) || TarHeader::parse(&start).is_some())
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

/// Whether the file is an in-toto attestation, a JSON document about how an image was built. The loader skips these
/// files, because those of a few images would already exceed `DOCUMENTS_BYTES_MAX`, the memory for JSON files.
fn is_attestation(file: &[u8]) -> bool {
    let fields = file.strip_prefix(b"{").unwrap_or_default();
    fields.trim_ascii_start().starts_with(br#""_type""#)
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
        bytes: &[u8],
    ) -> Result<(), Failure> {
        self.reader.push(bytes);
        while let Some(item) = self.read(cx).await? {
            match item {
                TarItem::Link { path, target } => {
                    self.index.links.insert(path, target);
                }
                TarItem::Chunk(chunk) => self.on_chunk(cx, chunk).await?,
            }
        }
        Ok(())
    }

    async fn read(&mut self, cx: &mut TaskContext) -> Result<Option<TarItem>, Failure> {
        if !self.reader.is_compressed() {
            return Ok(self.reader.read()?);
        }
        let mut reader = core::mem::take(&mut self.reader);
        let work = move || {
            let item = reader.read();
            Ok((reader, item))
        };
        let (reader, item) = run_job(cx, work).await?;
        self.reader = reader;
        Ok(item?)
    }

    /// Stores the next part of a file. Only the manifest says which files are layers, but it comes last in the archive.
    /// So every file that is not JSON is stored as a layer. Those that the manifest does not name are later deleted as
    /// unused.
    async fn on_chunk(&mut self, cx: &mut TaskContext, chunk: FileChunk) -> Result<(), Failure> {
        let FileChunk {
            path,
            file_size,
            bytes,
        } = chunk;

        let is_whole = bytes.len() as u64 == file_size;
        if is_whole && is_attestation(&bytes) {
            return Ok(());
        }
        if is_whole && serde_json::from_slice::<IgnoredAny>(&bytes).is_ok() {
            self.documents_bytes += bytes.len();
            if self.documents_bytes > DOCUMENTS_BYTES_MAX {
                return Err(TOO_LARGE.into());
            }
            self.index.documents.insert(path, bytes);
            return Ok(());
        }

        let mut writer = match self.writer.take() {
            Some(writer) => writer,
            None if self.pins.len() == LAYERS_MAX => return Err(TOO_LARGE.into()),
            None => LayerWriter::create(cx, file_size, self.user).await?,
        };
        writer.write(cx, &bytes).await?;
        if writer.written < file_size {
            self.writer = Some(writer);
            return Ok(());
        }

        let (layer, pin) = commit_layer(cx, writer).await?;
        self.pins.push(pin);
        self.index.layers.insert(path, layer);
        Ok(())
    }

    pub(crate) fn images(&self) -> Result<Vec<ArchivedImage<'_>>, &'static str> {
        self.reader.check_end()?;
        self.index.images()
    }
}

async fn commit_layer(
    cx: &mut TaskContext,
    writer: LayerWriter,
) -> Result<(Blob, NameGuard), Failure> {
    let layer = writer.blob();
    let pin = layers::pin(cx, &layer);
    let _lock = layers::lock(cx, &layers::volume_of(&layer)).await;
    writer.commit(cx, &layer).await?;
    Ok((layer, pin))
}

impl ArchivedImage<'_> {
    /// Returns the layer that is a WebAssembly module, or a tar file that contains one. Returns `None` for a Linux
    /// image.
    async fn module_layer(&self, cx: &mut TaskContext) -> Result<Option<&Blob>, Failure> {
        if let [layer] = &self.layers[..]
            && layers::read_chunk(cx, layer, 0)
                .await?
                .starts_with(WASM_SIGNATURE)
        {
            return Ok(Some(layer));
        }
        Ok(program_layer(self.config, &self.layers)?)
    }

    async fn module(&self, cx: &mut TaskContext) -> Result<Option<(Digest, Vec<u8>)>, Failure> {
        let Some(layer) = self.module_layer(cx).await? else {
            return Ok(None);
        };
        let bytes_max = cx.with(|cx, _| Containers::program_bytes_max(cx));
        let size = layer.size as usize;
        let mut bytes = Vec::new();
        while bytes.len() < size {
            let chunk = layers::read_chunk(cx, layer, bytes.len() as u64).await?;
            append_chunk(&mut bytes, chunk, size, bytes_max)?;
        }
        extract_program(cx, bytes, layer.digest).await.map(Some)
    }

    pub(crate) async fn id(&self, cx: &mut TaskContext) -> Result<Digest, Failure> {
        let module = self.module(cx).await?;
        Ok(module.map_or_else(|| sha256(&[self.config]), |(digest, _)| digest))
    }

    pub(crate) async fn store(
        &self,
        cx: &mut TaskContext,
        change: &ConfigChange,
        name: ImageName,
        user: Option<UserId>,
    ) -> Result<Image, Failure> {
        let Some((_, bytes)) = self.module(cx).await? else {
            let image = LinuxImage::new(self.config, self.layers.clone())?;
            return image.store(cx, change, name, user, None).await;
        };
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
        // Refuse compressed files, because the image's configuration needs the digest of the uncompressed layer.
        TarHeader::parse(&self.header).ok_or(NO_TAR)?;
        commit_layer(cx, self.writer).await
    }
}
