//! Parses the archives of `docker save`, in the legacy and the OCI layout.
//!
//! Only the outer archive is parsed. Its layers stay opaque.

use super::image_name::parse_digest;
use super::pull::{Blob, LAYERS_MAX};
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex, sha256};
use serde::Deserialize;

pub const HEADER_BYTES: usize = 512;
/// The maximum number of images in an archive, and of tags for each image.
pub(crate) const SAVED_IMAGES_MAX: usize = 32;
pub(super) const INVALID: &str =
    "invalid archive; expected the output of docker save, plain or with gzip";
const MISMATCH: &str = "a file of the archive does not match its SHA-256 digest";

/// A ustar header (POSIX.1-2017, pax).
pub struct TarHeader {
    pub path: String,
    pub size: u64,
    pub kind: TarEntryKind,
}

pub enum TarEntryKind {
    File,
    /// A link to this path. Docker's legacy layout uses one for a layer that occurs twice.
    Link(String),
    Other,
}

impl TarHeader {
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let header = bytes.get(..HEADER_BYTES)?;
        let text = |start: usize, length: usize| {
            let field = header[start..][..length].split(|byte| *byte == 0).next()?;
            str::from_utf8(field).ok()
        };
        if text(257, 5)? != "ustar" {
            return None;
        }
        let kind = match header[156] {
            0 | b'0' => TarEntryKind::File,
            b'1' | b'2' => TarEntryKind::Link(text(157, 100)?.trim_start_matches("../").into()),
            _ => TarEntryKind::Other,
        };
        let path = text(0, 100)?.trim_start_matches("./").into();
        let size = u64::from_str_radix(text(124, 12)?.trim(), 8).ok()?;
        Some(Self { path, size, kind })
    }

    /// Returns the header of a regular file, if the path and the size fit into one. The mode is 0600, because the file
    /// may be a private key.
    pub fn encode_file(path: &str, size: u64) -> Option<Vec<u8>> {
        Self::encode(path, size, &[(100, 0o600)])
    }

    /// Like `encode_file`, with a mode and an owner.
    pub(crate) fn encode_owned(
        path: &str,
        size: u64,
        mode: u32,
        uid: u32,
        gid: u32,
    ) -> Option<Vec<u8>> {
        Self::encode(path, size, &[(100, mode), (108, uid), (116, gid)])
    }

    /// Encodes a header. Each entry of `numbers` is the offset and the value of a field of seven octal digits.
    fn encode(path: &str, size: u64, numbers: &[(usize, u32)]) -> Option<Vec<u8>> {
        if path.len() > 100 || size >= 1 << 33 || numbers.iter().any(|it| it.1 >= 1 << 21) {
            return None;
        }

        let mut header = alloc::vec![0; HEADER_BYTES];
        let size = format!("{size:011o}");
        // The offsets and values of the header's fields: name, size, checksum, type, magic and version. The checksum is
        // computed below, with spaces in its own field.
        let fields = [
            (0, path),
            (124, size.as_str()),
            (148, "        "),
            (156, "0"),
            (257, "ustar"),
            (263, "00"),
        ];
        for (start, text) in fields {
            header[start..][..text.len()].copy_from_slice(text.as_bytes());
        }
        for &(start, number) in numbers {
            header[start..][..7].copy_from_slice(format!("{number:07o}").as_bytes());
        }

        let sum: u32 = header.iter().copied().map(u32::from).sum();
        header[148..155].copy_from_slice(format!("{sum:06o}\0").as_bytes());
        Some(header)
    }
}

/// The entries of an archive by their paths: the contents of its JSON files, the digests and sizes of its layers, and
/// the targets of its links.
#[derive(Default)]
pub struct ArchiveIndex {
    pub documents: BTreeMap<String, Vec<u8>>,
    pub layers: BTreeMap<String, Blob>,
    pub links: BTreeMap<String, String>,
}

/// An entry of `manifest.json`, which Docker writes in both layouts.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SavedImage {
    config: String,
    layers: Vec<String>,
    repo_tags: Option<Vec<String>>,
}

/// An image whose files have matched their digests.
pub struct ArchivedImage<'a> {
    pub config: &'a [u8],
    pub layers: Vec<Blob>,
    pub tags: Vec<String>,
}

impl ArchiveIndex {
    pub fn images(&self) -> Result<Vec<ArchivedImage<'_>>, &'static str> {
        let manifest = self.documents.get("manifest.json").ok_or(INVALID)?;
        let images: Vec<SavedImage> = serde_json::from_slice(manifest).map_err(|_| INVALID)?;
        if !(1..=SAVED_IMAGES_MAX).contains(&images.len()) {
            return Err("an archive must have 1 to 32 images");
        }
        images.into_iter().map(|it| self.verify(it)).collect()
    }

    fn verify(&self, image: SavedImage) -> Result<ArchivedImage<'_>, &'static str> {
        let tags = image.repo_tags.unwrap_or_default();
        if tags.len() > SAVED_IMAGES_MAX {
            return Err("an image of the archive has more than 32 tags");
        }
        if !(1..=LAYERS_MAX).contains(&image.layers.len()) {
            return Err("an image must have 1 to 128 layers");
        }

        let config = self.documents.get(&image.config).ok_or(INVALID)?.as_slice();
        if !is_named_after(&image.config, &sha256(&[config])) {
            return Err(MISMATCH);
        }

        let parsed = rayos_docker::json::parse(config).map_err(|_| INVALID)?;
        let mut layers = Vec::new();
        for (index, path) in image.layers.iter().enumerate() {
            let path = self.links.get(path).unwrap_or(path);
            let layer = self.layers.get(path).ok_or(INVALID)?;
            // In the legacy layout, a layer's path does not contain its digest. Such a layer is uncompressed, so its
            // digest is its entry in the configuration's `diff_ids`.
            let diff_id = parsed["rootfs"]["diff_ids"][index]
                .as_str()
                .and_then(parse_digest);
            if diff_id != Some(layer.digest) && !is_named_after(path, &layer.digest) {
                return Err(MISMATCH);
            }
            layers.push(layer.clone());
        }

        Ok(ArchivedImage {
            config,
            layers,
            tags,
        })
    }
}

fn is_named_after(path: &str, digest: &Digest) -> bool {
    path.contains(&format!("{}", Hex(digest)))
}
