//! Saves the layers of Linux images in a backup, and restores them.

use super::layers::{self, LayerWriter, NameGuard};
use super::linux_image::LinuxImage;
use super::pull::Blob;
use super::replication::copy_layers;
use crate::storage::volume_client::CHUNK_BYTES;
use crate::subsystem::{Failure, KernelContext, TaskContext};
use crate::workloads::containers::{Containers, Lookup};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use rayos_backup::{BackupWriter, SectionKind, StreamReader, StreamWriter};

/// A layer that is not deleted as unused for as long as this exists.
pub(crate) struct PinnedLayer {
    blob: Blob,
    _pin: NameGuard,
}

const fn kind_of(layer: &Blob) -> SectionKind {
    SectionKind::Layer {
        digest: layer.digest,
        bytes: layer.size,
    }
}

/// Returns the sections of the layers that a program needs. A WebAssembly program needs none.
pub(crate) fn layers_of(program: &[u8]) -> Vec<SectionKind> {
    let image = LinuxImage::decode(program);
    image
        .iter()
        .flat_map(|it| &it.layers)
        .map(kind_of)
        .collect()
}

impl PinnedLayer {
    /// Returns the layers of all images that the cluster uses.
    pub(crate) async fn all(cx: &mut TaskContext) -> Vec<Self> {
        layers::read_programs(cx).await;
        let mut found = BTreeSet::new();
        cx.with(|cx, _| {
            for program in Containers::stored_programs(cx) {
                let known = cx.get::<Containers>().layers.of_program.get(&program);
                for layer in known.into_iter().flatten().filter(|it| it.size > 0) {
                    found.insert((layer.digest, layer.size));
                }
            }
        });
        let pin = |(digest, size)| Self::new(cx, Blob { digest, size });
        found.into_iter().map(pin).collect()
    }

    /// Returns `None` if the section is no layer.
    pub(crate) fn of_section(cx: &mut TaskContext, kind: &SectionKind) -> Option<Self> {
        let &SectionKind::Layer { digest, bytes } = kind else {
            return None;
        };
        let size = bytes;
        Some(Self::new(cx, Blob { digest, size }))
    }

    fn new(cx: &mut TaskContext, blob: Blob) -> Self {
        Self {
            _pin: layers::pin(cx, &blob),
            blob,
        }
    }

    pub(crate) const fn kind(&self) -> SectionKind {
        kind_of(&self.blob)
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.blob.size
    }

    pub(crate) fn is_stored(&self, cx: &KernelContext) -> bool {
        layers::is_stored(cx, &self.blob)
    }

    /// Writes the layer's section. The inner error concerns only this layer.
    pub(crate) async fn save(
        &self,
        cx: &mut TaskContext,
        writer: &mut BackupWriter<'_>,
    ) -> Result<Result<(), Failure>, Failure> {
        if !cx.with(|cx, _| self.is_stored(cx)) {
            let wanted = core::slice::from_ref(&self.blob);
            // Another node has charged the layer to its user, whose full share here must not make the backup incomplete.
            if let Err(failure) = copy_layers(cx, "a layer", wanted, None).await {
                return Ok(Err(failure));
            }
        }

        let mut stream = StreamWriter::new(writer, self.kind()).await?;
        for start in (0..self.blob.size).step_by(CHUNK_BYTES) {
            match layers::read_chunk(cx, &self.blob, start).await {
                Ok(chunk) => stream.write_chunk(&chunk).await?,
                Err(failure) => return Ok(Err(failure)),
            }
        }
        stream.finish().await.map(Ok)
    }

    pub(crate) async fn restore(
        &self,
        cx: &mut TaskContext,
        mut stream: StreamReader,
    ) -> Result<(), Failure> {
        let mut writer = LayerWriter::create(cx, self.blob.size, None).await?;
        while let chunk @ [_, ..] = &stream.read(CHUNK_BYTES).await?[..] {
            writer.write(cx, chunk).await?;
        }
        // The lock comes last, so that a pull of the same layer does not wait for a server that is away.
        let _lock = layers::lock(cx, &layers::volume_of(&self.blob)).await;
        writer.commit(cx, &self.blob).await
    }
}
