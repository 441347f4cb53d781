//! Produces the archive of `docker save`, one chunk at a time.

use super::archive::{HEADER_BYTES, TarHeader};
use super::catalog::{ImageContents, read_program};
use super::layers::{self, NameGuard};
use super::pull::Blob;
use super::replication::copy_layers;
use super::tar::padding;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::images::{self, Image};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};
use rayos_base::digest::{Digest, Hex, sha256};
use serde_json::{Value, json};

enum ArchivePart {
    Bytes(Vec<u8>),
    Layer { layer: Blob, start: u64 },
    Module(Digest),
}

#[derive(Default)]
pub(crate) struct ArchiveSaver {
    parts: VecDeque<ArchivePart>,
    paths: Vec<String>,
    manifest: Vec<Value>,
    pins: Vec<NameGuard>,
}

impl ArchiveSaver {
    pub(crate) async fn add(
        &mut self,
        cx: &mut TaskContext,
        image: &Image,
        tags: &[&str],
    ) -> Result<(), Failure> {
        let mut paths = Vec::new();
        let config = match ImageContents::wait(cx, &image.digest).await? {
            ImageContents::Linux(linux) => {
                for layer in &linux.layers {
                    self.pins.push(layers::pin(cx, layer));
                    let part = ArchivePart::Layer {
                        layer: layer.clone(),
                        start: 0,
                    };
                    paths.push(self.add_blob(&layer.digest, layer.size, part)?);
                }
                let user = cx.with(|cx, _| images::owner(cx.config.current(), &image.digest));
                Box::pin(copy_layers(cx, &image.name, &linux.layers, user)).await?;
                linux.config
            }
            module @ ImageContents::Module { size } => {
                paths.push(self.add_blob(
                    &image.digest,
                    size,
                    ArchivePart::Module(image.digest),
                )?);
                module.config(&image.digest).to_string()
            }
        };

        let digest = sha256(&[config.as_bytes()]);
        let path = self.add_blob(
            &digest,
            config.len() as u64,
            ArchivePart::Bytes(config.into()),
        )?;
        self.manifest
            .push(json!({"Config": path, "RepoTags": tags, "Layers": paths}));
        Ok(())
    }

    /// Adds the manifest and the end of the archive.
    pub(crate) fn finish(&mut self) -> Result<(), Failure> {
        let text = Value::Array(core::mem::take(&mut self.manifest)).to_string();
        self.add_file(
            "manifest.json",
            text.len() as u64,
            ArchivePart::Bytes(text.into()),
        )?;
        self.parts
            .push_back(ArchivePart::Bytes(vec![0; 2 * HEADER_BYTES]));
        Ok(())
    }

    /// Adds a blob unless the archive already has it, and returns its path.
    fn add_blob(
        &mut self,
        digest: &Digest,
        size: u64,
        contents: ArchivePart,
    ) -> Result<String, Failure> {
        let path = format!("blobs/sha256/{}", Hex(digest));
        if !self.paths.contains(&path) {
            self.add_file(&path, size, contents)?;
            self.paths.push(path.clone());
        }
        Ok(path)
    }

    fn add_file(&mut self, path: &str, size: u64, contents: ArchivePart) -> Result<(), Failure> {
        let header =
            TarHeader::encode_file(path, size).ok_or("cannot save a layer of 8 GiB or more")?;
        self.parts.push_back(ArchivePart::Bytes(header));
        if size > 0 {
            self.parts.push_back(contents);
        }
        let padding = padding(size);
        if padding > 0 {
            self.parts
                .push_back(ArchivePart::Bytes(vec![0; padding as usize]));
        }
        Ok(())
    }

    pub(crate) async fn next_chunk(
        &mut self,
        cx: &mut TaskContext,
    ) -> Result<Option<Vec<u8>>, Failure> {
        let chunk = match self.parts.pop_front() {
            None => return Ok(None),
            Some(ArchivePart::Bytes(bytes)) => bytes,
            Some(ArchivePart::Module(digest)) => read_program(cx, &digest).await?,
            Some(ArchivePart::Layer { layer, start }) => {
                let chunk = layers::read_chunk(cx, &layer, start).await?;
                let start = start + chunk.len() as u64;
                if start < layer.size {
                    self.parts.push_front(ArchivePart::Layer { layer, start });
                }
                chunk
            }
        };
        Ok(Some(chunk))
    }
}
